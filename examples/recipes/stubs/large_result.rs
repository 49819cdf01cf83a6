include!("../large_result.rs");

use std::cell::RefCell;
use std::collections::HashMap;

use anyhow::Context as _;

use crate::downstream;

thread_local! {
    static OBJECTS: RefCell<HashMap<String, Vec<u8>>> = RefCell::default();
}

/// Returns different bytes each time, each of which takes four characters of JSON.
async fn render_invoice(order: u64) -> anyhow::Result<Vec<u8>> {
    let number = downstream::request("render_invoice", order.to_string()).await?;
    Ok(vec![u8::try_from(200 + number % 50)?; 300_000])
}

async fn upload(object: &str, pdf: Vec<u8>) -> anyhow::Result<()> {
    downstream::request("upload", object.to_owned()).await?;
    OBJECTS.with_borrow_mut(|objects| objects.insert(object.to_owned(), pdf));
    Ok(())
}

async fn download(object: &str) -> anyhow::Result<Vec<u8>> {
    OBJECTS.with_borrow(|objects| objects.get(object).cloned()).context("there is no such object")
}

async fn send_mail(order: u64, pdf: Vec<u8>) -> anyhow::Result<()> {
    downstream::request("send_mail", format!("{order}, [{}; {}]", pdf[0], pdf.len())).await.map(drop)
}

pub(crate) async fn call() -> anyhow::Result<String> {
    mail_invoice(7).await?;
    Ok("the invoice is sent".to_owned())
}
