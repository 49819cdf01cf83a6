//! A private Apache Kafka cluster in `KRaft` mode.

mod admin;
mod segment;

use std::env;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::Error;
use crate::port::free_port;
use crate::process::Process;
use crate::wait::wait_until;

const LOG: &str = "kafka.log";
const CONFIG: &str = "server.properties";
const FIRST_SEGMENT: &str = "00000000000000000000.log";
const LIMIT: Duration = Duration::from_mins(5);
const CLUSTER_ID: &str = "aWRlbS10ZXN0LWthZmthIQ";
/// Favors a fast start and a small heap over throughput.
const JVM_FLAGS: [&str; 6] = [
    "-Xmx512m",
    "-Xms128m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-XX:-UsePerfData",
    "-Djava.net.preferIPv4Stack=true",
];
const SETTINGS: &str = "\
process.roles=broker,controller
controller.listener.names=CONTROLLER
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
sasl.enabled.mechanisms=PLAIN
log.dirs=data
log.cleaner.dedupe.buffer.size=4194304
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=1
transaction.state.log.min.isr=1
";

/// What [`KafkaServer::allow`] grants, on a topic unless it says otherwise.
#[derive(Debug, Clone, Copy)]
pub enum Permission<'a> {
    /// Consume.
    Read(&'a str),
    /// Produce.
    Write(&'a str),
    /// Read the settings.
    DescribeConfigs(&'a str),
    /// Use a consumer group.
    Group(&'a str),
}

/// Brokers from the jars in the directory that `IDEM_KAFKA` names. They are killed when dropped, or when this process
/// exits.
///
/// Nodes are numbered from 0, and each is also a controller. They keep their ports and data across restarts.
#[derive(Debug)]
pub struct KafkaServer {
    nodes: Vec<Node>,
    settings: Vec<String>,
}

#[derive(Debug)]
struct Node {
    process: Option<Process>,
    port: u16,
    sasl_port: u16,
    controller_port: u16,
    dir: TempDir,
}

impl KafkaServer {
    /// Starts one node and waits until it accepts requests.
    pub fn start() -> Result<Self, Error> {
        Self::start_with(1, &[])
    }

    /// Starts one node on which the SASL user has only the permissions from [`allow`](Self::allow). Other clients have
    /// all.
    pub fn start_with_acls() -> Result<Self, Error> {
        let authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        Self::start_with(1, &[authorizer, "super.users=User:ANONYMOUS"])
    }

    /// Starts a cluster with additional broker settings, such as `min.insync.replicas=2`.
    pub fn start_with(nodes: usize, settings: &[&str]) -> Result<Self, Error> {
        keep_openssl_at_exit();
        let nodes = (0..nodes).map(|_| Node::new()).collect::<Result<_, _>>()?;
        let mut server = Self { nodes, settings: settings.iter().map(ToString::to_string).collect() };
        server.set_sasl_password("secret");
        server.start_killed()?;
        Ok(server)
    }

    /// Returns `java` with Kafka's broker and clients on its class path.
    pub fn java() -> Result<Command, Error> {
        let jars = PathBuf::from(env::var_os("IDEM_KAFKA").ok_or(Error::Missing("Apache Kafka (set IDEM_KAFKA)"))?);
        let mut command = Command::new("java");
        command.args(JVM_FLAGS).arg("-cp").arg(jars.join("*")).stdin(Stdio::null());
        Ok(command)
    }

    /// Kills a node with `SIGKILL`.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].process = None;
    }

    /// Starts the nodes that are not running, and waits until they accept requests.
    pub fn start_killed(&mut self) -> Result<(), Error> {
        // A node needs a quorum to finish starting, so all are spawned first.
        for id in 0..self.nodes.len() {
            if self.nodes[id].process.is_none() {
                let config = self.config(id);
                self.nodes[id].spawn(&config)?;
            }
        }
        self.nodes.iter_mut().try_for_each(Node::await_ready)
    }

    /// Kills all nodes with `SIGKILL` and starts them again.
    pub fn restart(&mut self) -> Result<(), Error> {
        (0..self.nodes.len()).for_each(|node| self.kill(node));
        self.start_killed()
    }

    /// Creates a topic with a replica on every node, and waits until the running nodes know it.
    pub fn create_topic(&self, name: &str, partitions: i32, settings: &[(&str, &str)]) -> Result<(), Error> {
        let ports: Vec<_> = self.nodes.iter().filter(|node| node.process.is_some()).map(|node| node.port).collect();
        admin::create_topic(*ports.first().ok_or(Error::NotRunning)?, name, partitions, settings)?;
        if wait_until(LIMIT, || ports.iter().all(|port| admin::has_topic(*port, name).unwrap_or(false))) {
            Ok(())
        } else {
            Err(Error::Timeout { what: "the creation of a topic", limit: LIMIT })
        }
    }

    /// Adds ACLs for the SASL user, and waits until they apply.
    pub fn allow(&self, permissions: &[Permission<'_>]) -> Result<(), Error> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        permissions.iter().try_for_each(|permission| admin::allow(self.nodes[0].port, "User:idem", *permission))?;
        // A broker applies changes in order, and reports each just before it has applied it.
        (0..2).try_for_each(|_| self.create_topic(&format!("acl-{}", COUNT.fetch_add(1, Relaxed)), 1, &[]))
    }

    /// Returns the compression codec of each batch that the first node has stored in a partition's first segment.
    pub fn batch_codecs(&self, topic: &str, partition: i32) -> Result<Vec<&'static str>, Error> {
        let dir = self.nodes[0].dir.path().join(format!("data/{topic}-{partition}"));
        Ok(segment::codecs(&fs::read(dir.join(FIRST_SEGMENT))?))
    }

    /// Returns the value for `bootstrap.servers`.
    #[must_use]
    pub fn bootstrap_servers(&self) -> String {
        self.join(|_, node| format!("127.0.0.1:{}", node.port))
    }

    /// Returns the addresses that require SASL/PLAIN as the user `idem`, whose password is initially `secret`.
    #[must_use]
    pub fn sasl_servers(&self) -> String {
        self.join(|_, node| format!("127.0.0.1:{}", node.sasl_port))
    }

    /// Sets the password that a node requires after its next start.
    pub fn set_sasl_password(&mut self, password: &str) {
        let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
        self.settings
            .push(format!("listener.name.sasl.plain.sasl.jaas.config={module} required user_idem={password:?};"));
    }

    fn join(&self, item: impl Fn(usize, &Node) -> String) -> String {
        self.nodes.iter().enumerate().map(|(id, node)| item(id, node)).collect::<Vec<_>>().join(",")
    }

    /// The last value of a setting applies.
    fn config(&self, id: usize) -> String {
        let Node { port, sasl_port, controller_port, .. } = self.nodes[id];
        let listeners = format!("PLAINTEXT://127.0.0.1:{port},SASL://127.0.0.1:{sasl_port}");
        let voters = self.join(|id, node| format!("{id}@127.0.0.1:{}", node.controller_port));
        let replicas = self.nodes.len();
        let extra_settings = self.settings.join("\n");
        format!(
            "{SETTINGS}node.id={id}\n\
             listeners={listeners},CONTROLLER://127.0.0.1:{controller_port}\n\
             advertised.listeners={listeners}\n\
             controller.quorum.voters={voters}\n\
             default.replication.factor={replicas}\n\
             offsets.topic.replication.factor={replicas}\n\
             transaction.state.log.replication.factor={replicas}\n\
             {extra_settings}\n"
        )
    }
}

impl Node {
    fn new() -> Result<Self, Error> {
        let port = free_port()?;
        let sasl_port = free_port()?;
        let controller_port = free_port()?;
        Ok(Self { process: None, port, sasl_port, controller_port, dir: TempDir::with_prefix("idem-kafka-")? })
    }

    fn spawn(&mut self, config: &str) -> Result<(), Error> {
        let dir = self.dir.path();
        fs::write(dir.join(CONFIG), config)?;
        let java = |arguments: &[&str]| {
            let mut command = KafkaServer::java()?;
            let log = File::create(dir.join(LOG))?;
            // The JVM unpacks native codecs into its temporary directory, and leaves them there when it is killed.
            command.arg("-Djava.io.tmpdir=.").args(arguments).current_dir(dir).stdout(log.try_clone()?).stderr(log);
            Ok::<_, Error>(command)
        };
        if !dir.join("data").exists() {
            let mut format = java(&["kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", CONFIG])?;
            let status = format.status().map_err(|source| Error::Spawn { program: "java".into(), source })?;
            if !status.success() {
                return Err(Error::Exited { status, log: fs::read_to_string(dir.join(LOG))? });
            }
        }
        self.process = Some(Process::spawn(&mut java(&["kafka.Kafka", CONFIG])?, dir, Signal::KILL)?);
        Ok(())
    }

    fn await_ready(&mut self) -> Result<(), Error> {
        let log = self.dir.path().join(LOG);
        let has_started = || fs::read_to_string(&log).is_ok_and(|log| log.contains("Kafka Server started"));
        self.process.as_mut().ok_or(Error::NotRunning)?.await_ready(&log, LIMIT, has_started)
    }
}

/// Disables OpenSSL's exit handler, which crashes the Kafka clients that a test has dropped and that are still closing.
///
/// Call this before the process creates its first client. It has no effect without the `openssl` feature.
pub fn keep_openssl_at_exit() {
    #[cfg(feature = "openssl")]
    openssl_sys::init();
}
