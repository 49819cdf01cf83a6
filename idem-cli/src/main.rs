//! The `idem` command, for operators.

mod backend;
mod batch;
mod bulk;
mod change;
mod command;
mod downstream;
mod durability;
mod entries;
mod error;
mod expired;
mod id;
mod input;
mod json;
mod lookup;
mod outcome;
mod output;
mod parts;
mod plan;
mod prefix;
mod result;
mod scan;
mod summary;
mod text;

use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory as _, Parser, Subcommand};

use crate::backend::Connection;
use crate::command::{doctor, forget, ls, redrive, resolve, show, stats};
use crate::error::{Error, Exit};
use crate::output::Output;

const AFTER_HELP: &str = r#"Example:
  export IDEM_URL=redis://redis.internal:6379
  idem ls --status unknown
  idem show pay::order-7
  idem resolve pay::order-7 --fence 1764505936123456 --completed '"receipt-7"'

Exit codes:
  0  Success
  1  The store, the broker or the output failed, or a redrive was refused or interrupted
  2  Invalid arguments or input
  3  There is no such record, or no --prefix was given and the default one has no records
  4  A record has changed, or its status does not allow the change
  5  A requirement of `doctor --require` is not met
  6  The change was not confirmed"#;

/// Inspect and resolve idem's records in Redis, Postgres or SQLite, and redrive dead letters
///
/// There is no default store, so set `IDEM_URL` or pass --url. Records of `tx` calls are in Postgres even if the engine
/// uses Redis.
///
/// Postgres accepts none of the Redis options. It takes its settings from the URL, as in
/// `?sslmode=verify-full&sslrootcert=ca.pem&options[search_path]=billing`, and unknown parameters are rejected.
///
/// For SQLite, pass `sqlite:PATH`, where the path is relative to the current directory unless it starts with `/`. The
/// service can keep running, and the file is never created.
///
/// A replica can be stale. The commands say so if they are connected to one, and fail rather than write to it or report
/// a record as absent.
///
/// The commands do not follow a service's fallbacks. During a migration, also check the old store, prefix or operation
/// name. An attempt that was continued from there also derives its downstream key from there.
#[derive(Parser)]
#[command(name = "idem", version, after_help = AFTER_HELP, max_term_width = 110)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Print JSON, one object per line
    #[arg(long, global = true, display_order = 100)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Subcommand)]
enum Command {
    Doctor(doctor::Args),
    Ls(ls::Args),
    Stats(stats::Args),
    Show(show::Args),
    Resolve(resolve::Args),
    Forget(forget::Args),
    Redrive(redrive::Args),
    /// Print a shell completion script
    #[command(after_help = "Example:\n  source <(idem completions bash)")]
    Completions {
        /// The shell to generate the script for
        shell: clap_complete::Shell,
    },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let cli = Cli::try_parse().unwrap_or_else(|error| exit_with_usage(error));
    #[expect(deprecated, reason = "sqlx uses ring too, and the alternative compiles a large C library")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut out = Output::new(cli.json);
    let result = Box::pin(run(cli, &mut out)).await;
    match result.and(out.flush()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            out.report(&error);
            ExitCode::from(error.exit as u8)
        }
    }
}

async fn run(Cli { command, connection, json }: Cli, out: &mut Output) -> Result<(), Error> {
    match command {
        Command::Doctor(args) => doctor::run(&args, &connection.with(args.allowances).open_quietly()?, out).await,
        Command::Ls(args) => ls::run(&args, &connection.open(out)?, out).await,
        Command::Stats(args) => stats::run(&args, &connection.open(out)?, out).await,
        Command::Show(args) => show::run(&args, &connection.open(out)?, out).await,
        Command::Resolve(args) => resolve::run(&args, &connection.open(out)?, out).await,
        Command::Forget(args) => forget::run(&args, &connection.open(out)?, out).await,
        Command::Redrive(args) => redrive::run(&args, connection.timeout, out).await,
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "idem", &mut script);
            let script = String::from_utf8_lossy(&script);
            if json { out.json(&serde_json::json!({ "script": script })) } else { out.line(script.trim_end()) }
        }
    }
}

/// clap quotes the offending argument, which may be a misplaced URL or a pasted control character.
fn exit_with_usage(mut error: clap::Error) -> ! {
    if !error.use_stderr() {
        error.exit();
    }
    let hide_urls = |text: &str| text::hide_urls(text.to_owned(), std::env::args_os());
    // Once the message is rendered, a line break in the argument looks like one of clap's own.
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand, ContextKind::InvalidValue] {
        if let Some(ContextValue::String(argument)) = error.get(kind)
            && argument.contains('\n')
        {
            let escaped = text::escape(&hide_urls(argument));
            error.insert(kind, ContextValue::String(escaped));
            // The tips quote the argument too.
            error.insert(ContextKind::Suggested, ContextValue::None);
        }
    }
    let message = hide_urls(&error.to_string());
    output::note(text::escape_lines(message.trim_end()));
    std::process::exit(Exit::Usage as i32)
}
