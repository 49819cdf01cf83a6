//! An HTTP proxy in front of the emulator, which counts requests and injects faults.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::retry::RetryConfig;
use idem_dynamodb_example::DynamoStore;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::server::{Dynalite, TABLE, config};

/// What the proxy puts in the message of an error, as DynamoDB may quote an item.
pub const QUOTED: &str = "quoted-secret";

#[derive(Debug, Clone, Copy)]
pub enum Fault {
    /// Closes the connection without forwarding the request.
    LoseRequest,
    /// Closes the connection once the request has been applied.
    LoseReply,
    /// Responds with status 500 once the request has been applied.
    FailAfterApplying,
    /// Responds with this status and code, without forwarding the request.
    Refuse(u16, &'static str),
    /// Responds after this delay that the request was throttled.
    ThrottleSlowly(Duration),
    /// Forwards the request after this delay.
    Delay(Duration),
}

type Rule = Box<dyn FnMut(&str) -> Option<Fault> + Send>;

#[derive(Default)]
struct State {
    rule: Option<Rule>,
    operations: Vec<String>,
    consistent_reads: usize,
}

pub struct Link {
    port: u16,
    state: Arc<Mutex<State>>,
}

impl Link {
    pub async fn start(dynalite: &Dynalite) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let link = Self { port: listener.local_addr().unwrap().port(), state: Arc::default() };
        let state = Arc::clone(&link.state);
        let server = dynalite.port;
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, server, Arc::clone(&state)));
            }
        });
        link
    }

    /// Returns a store whose client was configured to retry, as `aws-config` does.
    pub fn store(&self) -> DynamoStore {
        let config = config(self.port).retry_config(RetryConfig::standard());
        DynamoStore::new(&Client::from_conf(config.build()), TABLE)
    }

    /// Lets `rule` choose each request's fault from its operation, such as `PutItem`.
    pub fn inject(&self, rule: impl FnMut(&str) -> Option<Fault> + Send + 'static) {
        self.state.lock().unwrap().rule = Some(Box::new(rule));
    }

    /// Injects `fault` into the write with this `index`, counted from now.
    pub fn inject_into_write(&self, index: usize, fault: Fault) {
        let mut writes = 0..;
        self.inject(move |operation| (operation != "GetItem" && writes.next() == Some(index)).then_some(fault));
    }

    /// Returns the operations that were requested since the last call.
    pub fn operations(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().unwrap().operations)
    }

    /// Returns how many requests have asked for a strongly consistent read, which the emulator gives to all of them.
    pub fn consistent_reads(&self) -> usize {
        self.state.lock().unwrap().consistent_reads
    }
}

async fn serve(client: TcpStream, server: u16, state: Arc<Mutex<State>>) -> io::Result<()> {
    let mut client = BufReader::new(client);
    loop {
        let (head, request) = read_message(&mut client).await?;
        let (_, operation) = header(&head, "x-amz-target").split_once('.').unwrap();
        let fault = {
            let mut state = state.lock().unwrap();
            state.operations.push(operation.to_owned());
            state.consistent_reads += String::from_utf8_lossy(&request).matches(r#""ConsistentRead":true"#).count();
            state.rule.as_mut().and_then(|rule| rule(operation))
        };
        let response = match fault {
            None => forward(server, &request).await?,
            Some(Fault::LoseRequest) => return Ok(()),
            Some(Fault::LoseReply) => return forward(server, &request).await.map(drop),
            Some(Fault::FailAfterApplying) => {
                forward(server, &request).await.map(|_| error(500, "InternalServerError"))?
            }
            Some(Fault::Refuse(status, code)) => error(status, code),
            Some(Fault::Delay(delay)) => {
                tokio::time::sleep(delay).await;
                forward(server, &request).await?
            }
            Some(Fault::ThrottleSlowly(delay)) => {
                tokio::time::sleep(delay).await;
                error(400, "ThrottlingException")
            }
        };
        client.write_all(&response).await?;
    }
}

async fn forward(server: u16, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut server = BufReader::new(TcpStream::connect(("127.0.0.1", server)).await?);
    server.write_all(request).await?;
    Ok(read_message(&mut server).await?.1)
}

fn error(status: u16, code: &str) -> Vec<u8> {
    let body = format!(r#"{{"__type":"com.amazonaws.dynamodb.v20120810#{code}","message":"{QUOTED}"}}"#);
    format!("HTTP/1.1 {status} Error\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// Returns the head of the next message, and all of its bytes.
async fn read_message(socket: &mut BufReader<TcpStream>) -> io::Result<(String, Vec<u8>)> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if socket.read_line(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let mut body = vec![0; header(&head, "content-length").parse().unwrap()];
    socket.read_exact(&mut body).await?;
    let message = [head.as_bytes(), &body].concat();
    Ok((head, message))
}

fn header<'a>(head: &'a str, name: &str) -> &'a str {
    let mut headers = head.lines().filter_map(|line| line.split_once(": "));
    headers.find(|(other, _)| other.eq_ignore_ascii_case(name)).expect("the header is present").1
}
