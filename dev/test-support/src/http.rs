//! HTTP requests to servers on loopback.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::Error;

/// Prometheus's own limit for a query, which can take most of that time on an overloaded machine.
const LIMIT: Duration = Duration::from_mins(2);

/// Requests `path`, which may include a query string, and returns the body of a 200 response.
pub fn get(port: u16, path: &str) -> Result<String, Error> {
    let config = ureq::get(format!("http://127.0.0.1:{port}{path}")).config();
    // The environment's proxy and a redirect could both lead away from loopback.
    let request = config.proxy(None).max_redirects(0).http_status_as_error(false).timeout_global(Some(LIMIT)).build();
    let mut response = request.call().map_err(ureq::Error::into_io)?;
    let status = response.status().as_u16();
    let body = response.body_mut().read_to_string().map_err(ureq::Error::into_io)?;
    if status == 200 { Ok(body) } else { Err(Error::Http { status, body }) }
}

/// Percent-encodes `text` for use as a query parameter's value.
#[must_use]
pub fn escaped(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    fn get_with_status(status: u16) -> Result<String, Error> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = listener.accept().unwrap();
                BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
                write!(stream, "HTTP/1.1 {status} Status\r\nlocation: /\r\ncontent-length: 4\r\n\r\nbody").unwrap();
            });
            get(listener.local_addr().unwrap().port(), "/path?a=1")
        })
    }

    #[test]
    fn any_status_but_200_is_an_error_with_the_body() {
        assert_eq!(get_with_status(200).unwrap(), "body");
        for status in [302, 503] {
            assert_eq!(get_with_status(status).unwrap_err().to_string(), format!("HTTP status {status}: body"));
        }
    }

    #[test]
    fn reserved_query_characters_are_percent_encoded() {
        assert_eq!(escaped("a{b=\"c\"} + 1"), "a%7Bb%3D%22c%22%7D%20%2B%201");
    }
}
