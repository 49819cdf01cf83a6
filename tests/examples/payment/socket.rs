//! Requests and replies of one line each, on a Unix socket.

use std::io;
use std::path::Path;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

/// Returns the reply, or `None` if the server's process ended after the connection was made.
pub(crate) async fn call(socket: &Path, request: &str) -> io::Result<Option<String>> {
    let mut stream = UnixStream::connect(socket).await?;
    let mut reply = String::new();
    if stream.write_all(format!("{request}\n").as_bytes()).await.is_ok() {
        let _ = stream.read_to_string(&mut reply).await;
    }
    Ok(reply.strip_suffix('\n').map(str::to_owned))
}

/// Handles each request in a task of its own, which continues if the client disconnects.
pub(crate) fn serve<F>(socket: &Path, handle: impl FnOnce(String) -> F + Clone + Send + 'static)
where
    F: Future<Output = String> + Send + 'static,
{
    let listener = UnixListener::bind(socket).expect("a new socket");
    tokio::spawn(async move {
        loop {
            let mut stream = BufReader::new(listener.accept().await.expect("a connection").0);
            let handle = handle.clone();
            tokio::spawn(async move {
                let mut request = String::new();
                if stream.read_line(&mut request).await.is_ok() && request.pop() == Some('\n') {
                    let reply = handle(request).await + "\n";
                    let _ = stream.write_all(reply.as_bytes()).await;
                }
            });
        }
    });
}
