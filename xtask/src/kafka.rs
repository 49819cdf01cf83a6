//! Fetches Apache Kafka from Maven Central into `target/tools`.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::cargo::{prepare, workspace_root};
use crate::error::Error;
use crate::setup;

const VERSION: &str = "4.4.0";
const POM: &str = include_str!("kafka.pom.xml");
const COPY: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies";

/// Returns the directory with the broker's jars, fetching them if needed.
pub(crate) fn jars() -> Result<PathBuf, Error> {
    setup::jdk()?;
    let dir = workspace_root().join(format!("target/tools/kafka-{VERSION}"));
    // Written last, so that an interrupted download is repeated.
    let installed = dir.join(".installed");
    if !installed.exists() {
        let failed = |source| Error::Run { program: "mvn".into(), source };
        let mut copy = Command::new(setup::maven()?);
        eprintln!("xtask: fetching Apache Kafka {VERSION} from Maven Central into {}", dir.display());
        fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join("pom.xml"), POM)).map_err(failed)?;
        copy.args(["--batch-mode", "--quiet", COPY, "-DoutputDirectory=.", &format!("-Dkafka.version={VERSION}")]);
        prepare(copy.current_dir(&dir).stdin(Stdio::null()))?;
        fs::write(installed, "").map_err(failed)?;
    }
    Ok(dir)
}
