//! Scans the store one page at a time, so that memory use does not depend on its size.

use std::ops::ControlFlow;
use std::time::Duration;

use idem::store::protocol::{Found, InspectReply, List, Status};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};

use crate::backend::Backend;
use crate::error::Error;
use crate::id;

const PROGRESS_DELAY: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub(crate) struct Filter {
    /// Only records of this operation
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    operation: Option<String>,
    /// Only records with one of these statuses; "unknown" includes "crashed"
    #[arg(long, value_delimiter = ',', value_parser = STATUSES)]
    status: Vec<String>,
    /// Only records whose latest attempt started at least this long ago, such as 5m
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    older_than: Option<Duration>,
}

pub(crate) const STATUSES: [&str; 7] =
    ["in_flight", "crashed", "unknown", "released", "completed", "failed", "corrupt"];

impl Filter {
    fn matches(&self, reply: &InspectReply) -> bool {
        let wants = |status| self.status.is_empty() || self.status.iter().any(|wanted| wanted == status);
        match reply {
            InspectReply::Known(known) => {
                (wants(known.status.as_str()) || (known.status == Status::Crashed && wants("unknown")))
                    && self.older_than.is_none_or(|age| known.age() >= age)
            }
            InspectReply::Absent => false,
            // The age of a corrupt record is unknown, so `--older-than` cannot rule it out.
            _ => wants("corrupt"),
        }
    }

    /// Returns the operations to scan. The name may have been copied from an ID, where it is escaped.
    fn operations(&self) -> Vec<Option<String>> {
        let Some(name) = &self.operation else { return vec![None] };
        let copied = id::parse(&format!("{name}::")).ok().filter(|id| !name.contains(':') && id.name() != name);
        copied.map(|id| id.name().to_owned()).into_iter().chain([name.clone()]).map(Some).collect()
    }

    /// Passes the matching records of each page to `visit`, which must suspend the progress bar while it prints.
    pub(crate) async fn scan(
        &self,
        backend: &Backend,
        mut visit: impl FnMut(&[Found], &ProgressBar) -> Result<ControlFlow<()>, Error>,
    ) -> Result<(), Error> {
        let style = ProgressStyle::with_template("{spinner} {human_pos} records scanned in {elapsed}")?;
        let progress = ProgressBar::hidden().with_style(style).with_finish(ProgressFinish::AndClear);
        for operation in self.operations() {
            let mut request = List::first(operation.map(Into::into));
            loop {
                let mut page = backend.list(&request).await?;
                if progress.is_hidden() && progress.elapsed() > PROGRESS_DELAY {
                    progress.set_draw_target(ProgressDrawTarget::stderr());
                }
                progress.inc(page.found.len() as u64);
                page.found.retain(|found| self.matches(&found.reply));
                if !page.found.is_empty() && visit(&page.found, &progress)?.is_break() {
                    return Ok(());
                }
                let Some(next) = page.next else { break };
                request.from = Some(next);
            }
        }
        Ok(())
    }
}
