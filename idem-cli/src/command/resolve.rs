//! `idem resolve`

use std::time::Duration;

use clap::ArgGroup;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderName, HeaderValue, Response};
use idem::call::Keepable;
use idem::http::{Body, KeptResponse};
use idem::store::protocol::Status;
use idem::store::record::Ending;
use idem::{Codec, Durability, Policy};

use crate::backend::Backend;
use crate::change::{RUNNING, Target, conflict};
use crate::error::{Error, Exit};
use crate::output::Output;
use crate::{durability, input};

const AFTER_HELP: &str = r#"JSON and BODY can be given inline, as @FILE, or as @- for standard input.

Examples:
  idem resolve pay::order-7 --fence 1764505936123456 --completed @receipt.json
  idem resolve pay::order-7 --fence 1764505936123456 --failed '"Declined"'
  idem resolve pay::order-7 --fence 1764505936123456 --run-again
  idem resolve POST/pay::k7 --fence 1764505936123456 --http 201 --body '{"id":7}'"#;

const NOT_HTTP: [&str; 3] = ["completed", "failed", "run_again"];

/// Record what happened to an attempt whose outcome is unknown
#[derive(clap::Args)]
#[command(after_help = AFTER_HELP, group = ArgGroup::new("outcome").required(true))]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// The operation succeeded: duplicates get this value as Ok
    #[arg(long, group = "outcome", value_name = "JSON", allow_negative_numbers = true)]
    completed: Option<String>,
    /// The operation failed for good: duplicates get this value as Err. It must use `keep`
    #[arg(long, group = "outcome", value_name = "JSON", allow_negative_numbers = true)]
    failed: Option<String>,
    /// The side effect did not happen: the next call runs
    #[arg(long, group = "outcome")]
    run_again: bool,
    /// For the HTTP layer: duplicates get a response with this status code
    #[arg(long, group = "outcome", value_name = "STATUS", value_parser = clap::value_parser!(u16).range(200..600))]
    http: Option<u16>,
    /// A response header, as "name: value". Can be repeated
    #[arg(long, conflicts_with_all = NOT_HTTP)]
    header: Vec<String>,
    /// The response body, which is JSON unless a content-type header says otherwise
    #[arg(long, conflicts_with_all = NOT_HTTP, allow_negative_numbers = true)]
    body: Option<String>,
    /// How long to store the result. Use the operation's own retention
    #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = retention, conflicts_with = "run_again")]
    retention: Duration,
    /// Wait until the result is durable: acknowledged, fsynced, or replicated:N for N replicas
    #[arg(long, value_name = "LEVEL", default_value = "acknowledged", value_parser = durability::parse)]
    #[arg(conflicts_with = "run_again")]
    durability: Durability,
}

fn retention(text: &str) -> Result<Duration, String> {
    let retention = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let is_valid = (Duration::from_millis(1)..=Policy::MAX_DURATION).contains(&retention);
    if is_valid { Ok(retention) } else { Err("must be between 1ms and 3650d".to_owned()) }
}

pub(crate) async fn run(args: &Args, backend: &Backend, out: &mut Output) -> Result<(), Error> {
    let inputs = [&args.completed, &args.failed, &args.body];
    if !args.target.yes && inputs.iter().any(|value| value.as_deref() == Some(input::STDIN)) {
        return Err(Exit::Usage.because("@- requires --yes, because the confirmation also reads standard input"));
    }
    if let Some(status) = args.http {
        let next = "Gets this response. If the operation is not behind the HTTP layer, it fails with Undecodable.";
        return store(args, backend, Ending::Completed, &response(args, status)?, next, out).await;
    }
    if !args.run_again && is_route(args.target.id.name()) {
        return Err(Exit::Usage.because("this record belongs to the HTTP layer: use --http STATUS and --body"));
    }
    if let Some(value) = &args.completed {
        let next = "Returns this value. If it does not match the Ok type, the call fails with Undecodable.";
        store(args, backend, Ending::Completed, &input::json("--completed", value)?, next, out).await
    } else if let Some(error) = &args.failed {
        let next = "Returns this error. If it does not match the Err type, or without `keep`, \
                    the call fails with Undecodable.";
        store(args, backend, Ending::Failed, &input::json("--failed", error)?, next, out).await
    } else {
        run_again(&args.target, backend, out).await
    }
}

/// Returns whether `operation` is a name that the HTTP layer generates.
fn is_route(operation: &str) -> bool {
    operation == "http" || matches!(operation.split_once('/'), Some(("POST" | "PUT" | "PATCH" | "DELETE" | "GET", _)))
}

async fn run_again(target: &Target, backend: &Backend, out: &mut Output) -> Result<(), Error> {
    let known = target.inspect(backend).await?;
    if !known.is_unresolved() && known.status != Status::Released {
        return Err(not_unknown(known.status));
    }
    let next = "Runs the operation. If the side effect did happen, it is repeated.";
    target
        .confirm(backend, known, &[["Change", "Free the key and reset its attempts."], ["Next call", next]], out)
        .await?;
    target.report(backend.engine.resolve(&target.id, target.fence).run_again().await, "released", out)
}

async fn store(
    args: &Args,
    backend: &Backend,
    ending: Ending,
    result: &impl Keepable,
    next: &str,
    out: &mut Output,
) -> Result<(), Error> {
    let target = &args.target;
    let status = if ending == Ending::Completed { "completed" } else { "failed" };
    let encoded = result.encode(Codec::Json, usize::MAX).map_err(|error| Error::usage("invalid result", error))?;
    let known = target.inspect(backend).await?;
    if known.is_unresolved() {
        let (size, ttl) = (encoded.payload.len(), humantime::format_duration(args.retention));
        let change = format!("Mark as {status} and store the result ({size} bytes) for {ttl}. It cannot be edited.");
        target.confirm(backend, known, &[["Change", &change], ["Next call", next]], out).await?;
    } else {
        // Repeating a command changes nothing, but waits for durability again.
        let record = backend.record(&target.id).await?;
        if record.is_none_or(|record| record.state.kept() != Some((ending, &encoded))) {
            return Err(not_unknown(known.status));
        }
    }
    let resolving =
        backend.engine.resolve(&target.id, target.fence).retention(args.retention).durability(args.durability);
    let reply = match ending {
        Ending::Completed => resolving.completed(result).await,
        Ending::Failed => resolving.failed(result).await,
    };
    target.report(reply, status, out)
}

fn not_unknown(status: Status) -> Error {
    match status {
        Status::InFlight { .. } => conflict(RUNNING),
        _ => conflict(&format!("only an unknown outcome can be resolved, but the status is \"{}\"", status.as_str())),
    }
}

fn response(args: &Args, status: u16) -> Result<KeptResponse, Error> {
    let mut response = Response::builder().status(status).body(Vec::new())?;
    let headers = response.headers_mut();
    for line in &args.header {
        let (name, value) = header(line)?;
        headers.append(name, value);
    }
    if let Some(body) = &args.body {
        if matches!(status, 204 | 205 | 304) {
            return Err(Exit::Usage.because(format!("--body: a {status} response cannot have a body")));
        }
        let content_type = headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/json"));
        let content_type = String::from_utf8_lossy(content_type.as_bytes()).to_lowercase();
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        let is_json = media_type.ends_with("/json") || media_type.ends_with("+json");
        *response.body_mut() = if is_json && !headers.contains_key(CONTENT_ENCODING) {
            input::json("--body", body)?.get().into()
        } else {
            input::bytes("--body", body)?
        };
    }
    Ok(response.into())
}

fn header(line: &str) -> Result<(HeaderName, HeaderValue), Error> {
    let (name, value) =
        line.split_once(':').ok_or_else(|| Exit::Usage.because("--header: expected \"name: value\""))?;
    let name: HeaderName = name.trim().parse().map_err(|error| Error::usage("--header", error))?;
    let value: HeaderValue = value.trim().parse().map_err(|error| Error::usage("--header", error))?;
    // A round trip shows whether the layer would drop this header.
    let probe = KeptResponse::from(Response::builder().header(&name, &value).body("")?);
    let stored = KeptResponse::decode(Codec::Bytes, &probe.encode(Codec::Bytes, usize::MAX)?.payload)?;
    if !Response::<Body>::from(stored).headers().contains_key(&name) {
        return Err(Exit::Usage.because(format!("--header: idem never stores {name}")));
    }
    Ok((name, value))
}
