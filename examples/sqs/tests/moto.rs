//! Runs a consumer against moto, a mock of SQS. `IDEM_MOTO` is the path of `moto_server`.

use std::error::Error;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::Mutex;
use std::time::Duration;

use aws_sdk_sqs::config::{BehaviorVersion, Credentials, Region};
use aws_sdk_sqs::types::{MessageAttributeValue, QueueAttributeName};
use aws_sdk_sqs::{Client, Config};
use idem::idempotent;
use idem::queue::{Consumer, QueueError, Rules, Source, json};
use idem_sqs_example::Sqs;
use tokio::process::{Child, Command};
use tokio::time::{Instant, pause, sleep, timeout};

const VISIBILITY: Duration = Duration::from_secs(3);

static RUNS: Mutex<Vec<String>> = Mutex::new(Vec::new());

#[idempotent(name = "invoices.send", key = invoice)]
async fn send_invoice(invoice: String) -> Result<(), Box<dyn Error + Send + Sync>> {
    RUNS.lock().unwrap().push(invoice.clone());
    match invoice.as_str() {
        "poison" => return Err("cannot be sent".into()),
        "slow" => sleep(VISIBILITY * 2).await,
        _ => {}
    }
    Ok(())
}

async fn until(condition: impl AsyncFn() -> bool) {
    let started = Instant::now();
    while !condition().await {
        assert!(started.elapsed().as_secs() < 180, "the condition did not hold in time");
        sleep(Duration::from_millis(500)).await;
    }
}

async fn start_moto() -> (Child, Client) {
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let server = Command::new(std::env::var_os("IDEM_MOTO").expect("set IDEM_MOTO to the path of moto_server"))
        .args(["-H", "127.0.0.1", "-p", &address.port().to_string()])
        .env_clear()
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    until(async || TcpStream::connect(address).is_ok()).await;
    (server, client(address))
}

/// The client has a fixed endpoint and dummy credentials, so it contacts nothing but the mock.
fn client(address: SocketAddr) -> Client {
    let config = Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .endpoint_url(format!("http://{address}"))
        .region(Region::new("us-east-1"))
        .credentials_provider(Credentials::new("dummy", "dummy", None, None, "test"))
        .http_client(aws_smithy_http_client::Builder::new().build_http());
    Client::from_conf(config.build())
}

#[tokio::test]
async fn duplicate_slow_abandoned_and_poison_messages_are_all_settled() {
    idem::test_engine!();
    let (_moto, client) = start_moto().await;
    let create = async |name| client.create_queue().queue_name(name).send().await.unwrap().queue_url.unwrap();
    let queue_url = create("invoices").await;
    let dead_letter_url = create("invoices-dead").await;
    let source = |url: &str| Sqs::new(client.clone(), url.to_owned(), dead_letter_url.clone(), VISIBILITY);
    for invoice in ["abandoned", "duplicate", "duplicate", "slow", "poison"] {
        let id = MessageAttributeValue::builder().data_type("String").string_value(invoice).build().unwrap();
        let request = client.send_message().queue_url(&queue_url).message_attributes("idem-id", id);
        request.message_body(format!("{invoice:?}")).send().await.unwrap();
    }
    // A worker handles the first message and exits before the ack.
    let abandoned = source(&queue_url).receive(1).await.unwrap().remove(0);
    send_invoice(abandoned.message.id.unwrap()).await.unwrap();

    let drained = until(async || {
        let request = client.get_queue_attributes().queue_url(&queue_url).attribute_names(QueueAttributeName::All);
        let attributes = request.send().await.unwrap().attributes.unwrap();
        attributes[&QueueAttributeName::ApproximateNumberOfMessages] == "0"
            && attributes[&QueueAttributeName::ApproximateNumberOfMessagesNotVisible] == "0"
    });
    let mut slow_deliveries = 0;
    let handler = json(|invoice: String| {
        slow_deliveries += u32::from(invoice == "slow");
        send_invoice(invoice)
    });
    Consumer::new(source(&queue_url)).rules(Rules::new().max_failures(2)).run(handler, drained).await.unwrap();

    assert_eq!(slow_deliveries, 1);
    RUNS.lock().unwrap().sort();
    assert_eq!(*RUNS.lock().unwrap(), ["abandoned", "duplicate", "poison", "poison", "slow"]);
    let [letter] = &source(&dead_letter_url).receive(10).await.unwrap()[..] else { panic!("expected one dead letter") };
    assert_eq!((letter.message.id.as_deref(), &letter.message.payload[..]), (Some("poison"), &b"\"poison\""[..]));
    assert!(String::from_utf8_lossy(letter.message.header("idem-dead-details").unwrap()).contains("max_failures"));
}

#[tokio::test]
async fn a_poll_that_gets_no_response_fails() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let source = Sqs::new(client(silent.local_addr().unwrap()), "invoices".into(), "dead".into(), VISIBILITY);
    let poll = tokio::spawn(async move { source.receive(1).await });
    let (socket, _) = silent.accept().await.unwrap();
    // Wait for the request, so that the SDK's connect timeout cannot end the poll.
    socket.readable().await.unwrap();
    pause();
    let result = timeout(Duration::from_mins(1), poll).await.expect("the poll ends");
    assert!(result.unwrap().is_err());
}

#[tokio::test]
async fn fifo_queues_are_refused() {
    let unused = TcpListener::bind("127.0.0.1:0").unwrap();
    for (queue, dead_letters) in [("invoices.fifo", "dead"), ("invoices", "dead.fifo")] {
        let mut source = Sqs::new(client(unused.local_addr().unwrap()), queue.into(), dead_letters.into(), VISIBILITY);
        assert!(matches!(source.start(1).await, Err(QueueError::Config(text)) if text.contains("FIFO")));
    }
}
