//! A worker's client for the provider. It translates responses as `examples/checkout/README.md` requires.

use std::io;
use std::path::PathBuf;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::{Request, Response, Sender, to_line};
use crate::error::PayError;
use crate::journal::CallId;
use crate::payment::{Scenario, TIMEOUT};

#[derive(Debug)]
pub(crate) struct Client {
    socket: PathBuf,
}

impl Client {
    pub(crate) fn new(socket: PathBuf) -> Self {
        Self { socket }
    }

    pub(crate) async fn charge(&self, sender: Sender, card: &str, cents: u64) -> Result<CallId, PayError> {
        self.transfer(sender, Request::Charge { sender, card: card.to_owned(), cents }).await
    }

    pub(crate) async fn refund(
        &self,
        sender: Sender,
        key: String,
        payment: u32,
        number: i32,
        cents: u64,
    ) -> Result<CallId, PayError> {
        self.transfer(sender, Request::Refund { sender, key, payment, number, cents }).await
    }

    pub(crate) async fn find_refund(&self, payment: u32, number: i32) -> Result<Option<CallId>, PayError> {
        match self.send(Request::FindRefund { payment, number }).await? {
            Response::Paid(receipt) => Ok(Some(receipt)),
            Response::NotFound => Ok(None),
            Response::Refused | Response::Failed | Response::Expired => Err(PayError::Provider),
        }
    }

    async fn transfer(&self, sender: Sender, request: Request) -> Result<CallId, PayError> {
        if sender.scenario == Scenario::Unreachable {
            return Err(PayError::Unreachable);
        }
        match self.send(request).await? {
            Response::Paid(receipt) => Ok(receipt),
            Response::Refused => Err(PayError::Refused),
            Response::Failed => Err(PayError::Failed),
            Response::NotFound | Response::Expired => Err(PayError::Provider),
        }
    }

    async fn send(&self, request: Request) -> Result<Response, PayError> {
        let stream = UnixStream::connect(&self.socket).await.map_err(|_| PayError::Unreachable)?;
        match timeout(TIMEOUT, exchange(stream, request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_)) | Err(_) => Err(PayError::Provider),
        }
    }
}

async fn exchange(mut stream: UnixStream, request: Request) -> io::Result<Response> {
    stream.write_all(&to_line(&request)?).await?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).await?;
    Ok(serde_json::from_str(&line)?)
}
