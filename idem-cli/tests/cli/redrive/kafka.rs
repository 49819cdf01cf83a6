//! `idem redrive kafka`

use std::sync::LazyLock;

use idem::queue::{Kafka, KafkaPublisher, Message, Publisher};
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use test_support::{KafkaServer, Permission};

use super::{interrupt, letters, payments, recover_from_a_bad_deploy};
use crate::support::{PATIENCE, Shell};

static SERVER: LazyLock<KafkaServer> = LazyLock::new(|| KafkaServer::start_with_acls().unwrap());

fn config() -> ClientConfig {
    ClientConfig::new().set("bootstrap.servers", SERVER.bootstrap_servers()).clone()
}

/// Creates a topic and its dead-letter topic, and returns the command for the group with the same name.
fn create(topic: &str, policy: &str) -> String {
    SERVER.create_topic(topic, 1, &[("cleanup.policy", policy)]).unwrap();
    SERVER.create_topic(&format!("{topic}.dead"), 1, &[]).unwrap();
    format!("idem redrive kafka {topic} --group {topic} --timeout 1m --broker {}", SERVER.bootstrap_servers())
}

async fn publish(topic: &str, messages: &[Message]) {
    KafkaPublisher::connect(config().set("linger.ms", "0")).unwrap().publish(topic, messages).await.unwrap();
}

fn length(topic: &str) -> impl Fn() -> usize {
    let client: BaseConsumer = config().create().unwrap();
    move || client.fetch_watermarks(topic, 0, PATIENCE).unwrap().1.try_into().unwrap()
}

#[tokio::test]
async fn a_bad_deploy_is_redriven() {
    let command = create("deploy", "delete");
    publish("deploy", &payments(5)).await;
    let source = Kafka::new(config().set("group.id", "deploy"), "deploy").unwrap();
    recover_from_a_bad_deploy(source, &Shell::new(""), &command, "").await;
}

#[tokio::test]
async fn wrong_names_and_a_compacted_topic_are_errors() {
    let command = create("state", "compact");
    let shell = Shell::new("");
    let ours = letters(1, "crashed").remove(0).with_header("idem-dead-group", "state");
    publish("state.dead", &[ours]).await;
    shell.write("create.properties", "allow.auto.create.topics=true");
    for flag in ["", "--yes"] {
        let typo = command.replacen("state", "stat", 1);
        shell.prints(1, &format!("{typo} --config create.properties {flag}"), r#"topic "stat.dead""#);
        shell.prints(1, &format!("{} {flag}", command.replace("group state", "group stat")), r#"the group "stat""#);
        shell.prints(1, &format!("{command} --redrive-topic state.onw {flag}"), r#"topic "state.onw""#);
        shell.prints(1, &format!("{command} {flag}"), "is compacted");
    }
    shell.prints(1, &format!("{command} --ignore-warnings --yes"), "is compacted");
    // These would fail if a command had created the topics.
    for topic in ["stat.dead", "state.onw"] {
        SERVER.create_topic(topic, 1, &[]).unwrap();
    }
    shell.prints(0, &format!("{command} --redrive-topic state.onw --yes"), "Moved 1");
    assert_eq!([length("state")(), length("state.onw")()], [0, 1]);
}

#[tokio::test]
async fn dead_letters_that_return_to_an_unnamed_topic_stop_the_command() {
    let command = create("rollback", "delete");
    let shell = Shell::new("");
    SERVER.create_topic("rollback.own", 1, &[]).unwrap();
    let letter = letters(1, "crashed").remove(0).with_header("idem-dead-group", "rollback");
    publish("rollback.dead", &[letter.with_header("idem-dead-redrive-topic", "rollback.own")]).await;
    shell.prints(1, &format!("{command} --yes"), r#"return to the topic "rollback.own""#);
    assert_eq!(length("rollback.own")(), 0);
    shell.prints(0, &format!("{command} --redrive-topic rollback.own --yes"), "Moved 1");
}

#[tokio::test]
async fn a_properties_file_logs_in_and_an_unchecked_topic_needs_consent() {
    create("secured", "delete");
    let shell = Shell::new("");
    publish("secured.dead", &letters(2, "crashed")).await;
    let properties = format!(
        "# A comment\r\nbootstrap.servers = {}\n\ngroup.id=g\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n\
         sasl.username=idem\n",
        SERVER.sasl_servers()
    );
    let command = "idem redrive kafka secured --config client.properties --timeout 1m --limit 1 --yes";
    // Allow the group first. Otherwise, its refusal could arrive before the topic's.
    SERVER.allow(&[Permission::Group("g.redrive")]).unwrap();
    for (code, last_line, expected) in [
        (2, "hunter2", "line 8"),
        (2, "sasl.jaas.config=PlainLoginModule required password=hunter2;", "sasl.jaas.config"),
        (1, "sasl.password=hunter2", "Invalid username or password"),
        (1, "sasl.password=secret", r#"topic "secured.dead""#),
    ] {
        shell.write("client.properties", format!("{properties}{last_line}"));
        let text = shell.exits(code, command);
        assert!(text.contains(expected) && !text.contains("hunter2"), "{text}");
    }
    let dead = "secured.dead";
    SERVER.allow(&[Permission::Read(dead), Permission::Write(dead), Permission::Write("secured")]).unwrap();
    shell.prints(1, command, "DescribeConfigs");
    shell.prints(0, &format!("{command} --ignore-warnings"), "Moved 1");
    SERVER.allow(&[Permission::DescribeConfigs("secured")]).unwrap();
    shell.prints(0, command, "Moved 1");
}

#[tokio::test]
async fn the_settings_of_a_consumer_that_do_not_apply_are_ignored_with_a_note() {
    let command = create("manual", "delete") + " --config consumer.properties --yes";
    let shell = Shell::new("");
    let ours = letters(1, "crashed").remove(0).with_header("idem-dead-group", "manual");
    publish("manual.dead", &[ours]).await;
    let unused = [
        "enable.auto.commit=false",
        "enable.auto.offset.store=true",
        "auto.commit.interval.ms=0",
        "auto.offset.reset=none",
        "partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor",
        "transactional.id=billing-1",
        "max.poll.records=50",
        "value.deserializer=io.confluent.kafka.serializers.KafkaAvroDeserializer",
        "basic.auth.user.info=billing:hunter2",
    ];
    let harmless = "group.instance.id=billing-1\nsession.timeout.ms=45000\nfetch.max.bytes=52428800";
    shell.write("consumer.properties", format!("{}\n{harmless}", unused.join("\n")));
    let text = shell.exits(0, &command);
    for setting in unused {
        assert!(text.contains(setting.split_once('=').unwrap().0), "{text}");
    }
    assert!(text.contains("Moved 1") && !text.contains("hunter2"), "{text}");
    shell.prints(0, &command, "There are no dead letters");
    assert_eq!(length("manual")(), 1);

    // A misspelled setting may be one that protects the connection.
    assert!(rejection("security.protocl=SSL").contains("security.protocl"));
    assert!(Kafka::new(config().set("group.id", "manual").set("enable.auto.commit", "false"), "manual").is_err());
}

/// Returns the error for a properties file, after checking that it quotes no password.
fn rejection(properties: &str) -> String {
    let shell = Shell::new("");
    shell.write("client.properties", properties);
    let text = shell.exits(2, "idem redrive kafka q --group g --broker broker.invalid --config client.properties");
    assert!(!text.contains("hunter2"), "{text}");
    text
}

#[test]
fn java_settings_are_rejected_with_the_names_of_their_librdkafka_equivalents() {
    let jaas = "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \\\n  \
                username=\"idem\" \\\n  password=\"hunter2\";\n";
    let trust_store = "ssl.truststore.location=C:\\\\kafka\\\\trust.jks\nssl.truststore.password=hunter2\n";
    let login = ["sasl.username", "sasl.password"];
    for (properties, expected) in [
        (jaas, &login[..]),
        ("sasl.jaas.config = \\\n  PlainLoginModule required \\\n  password='hunter2';", &login),
        ("sasl.jaas.config: PlainLoginModule required password=hunter2;", &login),
        ("sasl.jaas.config PlainLoginModule required password=hunter2;", &login),
        (trust_store, &["ssl.ca.location"]),
        ("ssl.keystore.type=JKS\nssl.keystore.password=hunter2", &["ssl.certificate.location", "ssl.key.location"]),
        (&format!("{jaas}{trust_store}"), &["sasl.username", "ssl.ca.location"]),
    ] {
        for newline in ["\n", "\r\n", "\r"] {
            let text = rejection(&format!("\u{feff}security.protocol=SASL_SSL\n{properties}").replace('\n', newline));
            assert!(expected.iter().all(|name| text.contains(name)), "{properties}: {text}");
        }
    }
}

#[test]
fn a_line_that_may_be_part_of_a_password_is_identified_only_by_its_number() {
    for (properties, expected) in [
        ("sasl.password=abc\\\n  hunter2==", "line 2 continues"),
        ("sasl.password=abc\\\n  jwt.hunter2=", "line 2 continues"),
        ("sasl.password=abc\\\n  hunter2", "line 2 continues"),
        ("sasl.password=\nhunter2==", "line 2 is not"),
        // A backslash at the end of a password is not a continuation, and a comment is not a setting.
        ("sasl.password=hunter2\\\nacks=1\n# sasl.jaas.config=", "`acks` must be `all`"),
    ] {
        let text = rejection(properties);
        assert!(text.contains(expected), "{properties}: {text}");
    }
}

#[tokio::test]
async fn an_interrupted_redrive_continues_without_duplicates() {
    let command = create("large", "delete") + " --yes";
    let shell = Shell::new("");
    // With a single key, each copy takes a round trip.
    let ours = |letter: Message| letter.with_header("idem-dead-group", "large");
    publish("large.dead", &letters(2000, "crashed").into_iter().map(ours).collect::<Vec<_>>()).await;
    let copies = length("large");
    let moved = interrupt(&shell, &command, async || copies() > 0).await;
    assert_eq!(copies(), moved);
    assert_eq!(shell.json(&command)[0]["moved"], 2000 - moved);
    assert_eq!(copies(), 2000);
}
