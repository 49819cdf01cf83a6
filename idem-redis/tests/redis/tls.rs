//! Mutual TLS with a private CA, on servers that announce IP addresses.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use idem_core::{Error, ErrorKind, Policy};
use idem_redis::{BuildError, RedisStoreBuilder};
use test_support::{Cluster, RedisServer, expect_within, free_port};

use crate::callers::{MAX_WAIT, call};
use crate::servers::{is_redis_6, patient, reply, run, server};

/// The only name in the certificate. It includes no IP address.
pub(crate) const NAME: &str = "localhost";

/// A directory with a CA and one certificate, which both servers and clients use.
pub(crate) struct Certificates<'a>(&'a Path);

impl<'a> Certificates<'a> {
    pub(crate) fn create(dir: &'a Path) -> Self {
        let leaf = format!(
            "-subj /CN=node -keyout node.key -out node.pem -CA ca.pem -CAkey ca.key \
             -addext subjectAltName=DNS:{NAME} -addext basicConstraints=CA:FALSE"
        );
        for arguments in ["-subj /CN=ca -keyout ca.key -out ca.pem", &leaf] {
            let request = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256".split(' ');
            let output = Command::new("openssl").current_dir(dir).args(request).args(arguments.split(' ')).output();
            let output = output.expect("openssl is installed");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        Self(dir)
    }

    fn directives(&self) -> [String; 3] {
        [("tls-ca-cert-file", "ca.pem"), ("tls-cert-file", "node.pem"), ("tls-key-file", "node.key")]
            .map(|(name, file)| format!("{name} {}", self.0.join(file).display()))
    }

    /// Opens a TLS port that requires a client certificate.
    pub(crate) fn listen(&self, server: &RedisServer) -> u16 {
        for directive in self.directives() {
            run(server, &format!("CONFIG SET {directive}"));
        }
        let port = free_port().expect("a port");
        run(server, &format!("CONFIG SET tls-port {port}"));
        port
    }

    fn trust(&self, builder: RedisStoreBuilder) -> RedisStoreBuilder {
        builder.root_certificates(fs::read(self.0.join("ca.pem")).unwrap())
    }

    pub(crate) fn mutual(&self, builder: RedisStoreBuilder) -> RedisStoreBuilder {
        let [chain, key] = ["node.pem", "node.key"].map(|file| fs::read(self.0.join(file)).unwrap());
        self.trust(builder).client_certificate(chain, key)
    }
}

pub(crate) fn at(host: &str, port: u16) -> RedisStoreBuilder {
    RedisStoreBuilder::from_url(&format!("rediss://{host}:{port}")).unwrap()
}

async fn assert_serves(builder: RedisStoreBuilder) {
    let engine = patient(builder.build().unwrap());
    for key in (0..8).map(|_| rand::random::<u64>().to_string()) {
        assert!(call(&engine, &key).await.unwrap());
        assert!(!call(&engine, &key).await.unwrap());
    }
    engine.ready().await.unwrap();
}

async fn assert_rejected(builder: RedisStoreBuilder) {
    let error = patient(builder.build().unwrap()).ready().await.unwrap_err().to_string();
    assert!(error.to_lowercase().contains("certificate"), "{error}");
}

#[tokio::test]
async fn client_certificates_work_on_one_server() {
    let server = server();
    let certificates = Certificates::create(server.dir());
    let port = certificates.listen(&server);
    assert_serves(certificates.mutual(at(NAME, port))).await;
    assert_rejected(at(NAME, port)).await;
    assert_rejected(certificates.trust(at(NAME, port))).await;
    let read = |name| fs::read_to_string(server.dir().join(name)).unwrap();
    let [ca, chain, key] = ["ca.pem", "node.pem", "node.key"].map(|name| format!("\u{feff}{}", read(name)));
    let with_marks = at(NAME, port).root_certificates(ca).client_certificate(chain, key);
    patient(with_marks.build().unwrap()).ready().await.unwrap();
    let indented = at(NAME, port).root_certificates(format!("  {}", read("ca.pem")));
    assert_eq!(indented.build().unwrap_err(), BuildError::Certificate);
    assert_rejected(certificates.mutual(at("127.0.0.1", port)).tls_server_name("other.test")).await;
    for builder in [at(NAME, port).root_certificates("ca.pem"), at(NAME, port).client_certificate("a", "b")] {
        assert_eq!(builder.build().unwrap_err(), BuildError::Certificate);
    }
}

#[cfg(feature = "tls-rustls")]
#[tokio::test]
async fn a_streams_publisher_replaces_a_connection_that_was_closed_for_being_idle() {
    use idem::queue::{Message, Publisher as _, RedisStreamsPublisher};

    let server = server();
    let proxy = test_support::Proxy::start(Certificates::create(server.dir()).listen(&server)).unwrap();
    run(&server, "CONFIG SET tls-auth-clients no");
    run(&server, "CONFIG SET timeout 1");
    let root_cert = fs::read(server.dir().join("ca.pem")).ok();
    let url = format!("rediss://{NAME}:{}", proxy.port());
    let client = redis::Client::build_with_tls(url, redis::TlsCertificates { client_tls: None, root_cert }).unwrap();
    let connect = move || {
        let client = client.clone();
        let config = redis::AsyncConnectionConfig::new().set_response_timeout(None);
        async move { client.get_multiplexed_async_connection_with_config(&config).await }
    };
    let publisher = RedisStreamsPublisher::connect(connect).await.unwrap();

    for length in 1..=2 {
        let closed = async {
            loop {
                tokio::time::sleep(Duration::from_millis(1100)).await;
                if proxy.connections().open == 0 {
                    break;
                }
            }
        };
        tokio::time::timeout(MAX_WAIT, closed).await.unwrap();
        publisher.publish("q", &[Message::new("event")]).await.unwrap();
        assert_eq!(server.command(&["XLEN", "q"]).unwrap().int(), Some(length));
    }
}

#[tokio::test]
async fn client_certificates_work_with_sentinels() {
    let primary = server();
    let certificates = Certificates::create(primary.dir());
    let primary_port = certificates.listen(&primary);
    let port = free_port().unwrap();
    let files = certificates.directives().join("\n");
    let config =
        format!("{files}\ntls-port {port}\ntls-replication yes\nsentinel monitor main 127.0.0.1 {primary_port} 9\n");
    let _sentinel = RedisServer::builder().config_file(config).args(["--sentinel"]).start().unwrap();
    let builder = || RedisStoreBuilder::from_sentinels([format!("rediss://{NAME}:{port}")], "rediss://main").unwrap();
    assert_rejected(certificates.mutual(builder())).await;
    assert_serves(certificates.mutual(builder()).tls_server_name(NAME)).await;
}

#[tokio::test]
async fn a_replica_that_has_left_is_asked_about_its_promotion_over_tls() {
    let (primary, replica) = (server(), server());
    let certificates = Certificates::create(primary.dir());
    let primary_port = certificates.listen(&primary);
    certificates.listen(&replica);
    run(&replica, "CONFIG SET tls-replication yes");
    run(&replica, &format!("REPLICAOF 127.0.0.1 {primary_port}"));
    expect_within(MAX_WAIT, || replica.is_in_sync());
    let files = certificates.directives().join("\n");
    let config = format!("{files}\ntls-replication yes\nsentinel monitor main 127.0.0.1 {primary_port} 9\n");
    let port = free_port().unwrap();
    let sentinel = RedisServer::builder().config_file(format!("tls-port {port}\n{config}")).args(["--sentinel"]);
    let sentinel = sentinel.start().unwrap();
    expect_within(MAX_WAIT, || reply(&sentinel, "INFO sentinel").contains("slaves=1,"));

    let builder = RedisStoreBuilder::from_sentinels([format!("rediss://{NAME}:{port}")], "rediss://main").unwrap();
    let engine = patient(certificates.mutual(builder).tls_server_name(NAME).build().unwrap());
    let pay = async |key| {
        let call = engine.operation("pay").policy(Policy::new().lease(Duration::from_secs(8))).key(key).at_most_once();
        call.run(async |_| Ok::<_, Error>(())).await.map_err(|error| error.kind())
    };
    run(&replica, &format!("REPLICAOF 127.0.0.1 {}", free_port().unwrap()));
    expect_within(MAX_WAIT, || primary.info("replication").contains("connected_slaves:0"));
    assert_eq!(pay("still a replica").await, Ok(()));
    run(&replica, "REPLICAOF NO ONE");
    assert_eq!(pay("promoted").await, Err(ErrorKind::NotDurable));
}

#[tokio::test]
async fn client_certificates_work_on_a_cluster() {
    let cluster = Cluster::start(2, 0).unwrap();
    if is_redis_6(&cluster.masters[0]) {
        test_support::skip::unsupported("Redis 7, to change the address that a running node announces");
        return;
    }
    let certificates = Certificates::create(cluster.masters[0].dir());
    let all_announce = |text: &str, times| {
        expect_within(MAX_WAIT, || {
            cluster.nodes().all(|node| reply(node, "CLUSTER NODES").matches(text).count() == times)
        });
    };
    let mut port = 0;
    for node in cluster.nodes() {
        port = certificates.listen(node);
        run(node, &format!("CONFIG SET cluster-announce-port {port}"));
        all_announce(&format!(":{port}@"), 1);
    }
    assert_rejected(certificates.mutual(at(NAME, port))).await;
    assert_serves(certificates.mutual(at(NAME, port)).tls_server_name(NAME)).await;

    cluster.nodes().for_each(|node| run(node, &format!("CONFIG SET cluster-announce-hostname {NAME}")));
    all_announce(NAME, 2);
    assert_serves(certificates.mutual(at(NAME, port))).await;
}
