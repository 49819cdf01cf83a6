//! URLs and prefixes as they arrive from env files and from the settings of other clients.

use idem_redis::{BuildError, RedisStore, RedisStoreBuilder};
use tempfile::NamedTempFile;

use crate::callers::call;
use crate::servers::{has_record, patient, run, server};

/// Builds a store, and returns it with the lines that were logged.
fn build(builder: Result<RedisStoreBuilder, BuildError>) -> (RedisStore, Vec<String>) {
    let file = NamedTempFile::new().unwrap();
    // With a single subscriber, tracing lets a thread that has none disable a call site for all threads.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let subscriber = tracing_subscriber::fmt().with_writer(file.reopen().unwrap()).finish();
    let store = tracing::subscriber::with_default(subscriber, || builder.unwrap().build().unwrap());
    let log = std::fs::read_to_string(file).unwrap();
    assert!(!log.contains("hunter"), "{log}");
    (store, log.lines().map(str::to_owned).collect())
}

#[track_caller]
fn assert_warns_once(log: &[String], expected: &str) {
    assert!(matches!(log, [line] if line.contains("WARN") && line.contains(expected)), "{expected}: {log:?}");
}

#[test]
fn the_error_for_an_invalid_url_names_the_cause_and_the_remedy() {
    for (url, expected) in [
        ("redis://app:hunter/2@cache:6379", "write / as %2F"),
        ("redis://:hunter/2@cache/1\r", "write / as %2F"),
        ("redis://app:12/hunter@cache", "write / as %2F"),
        ("redis://app:hunter?2@cache", "? as %3F"),
        ("redis://app:hunter#2@cache", "# as %23"),
        ("redis://app:hunter%ff@cache", "% as %25"),
        ("redis://app:hunter,/@2@cache", "write / as %2F"),
        ("\"redis://app:hunter2@cache\"", "quotes"),
        ("'redis://app:hunter2@cache'\r", "quotes"),
        ("“redis://app:hunter2@cache”", "quotes"),
        ("redis://:hunter2@a:6379,b:6379", "a URL of its own"),
        ("redis://:hunter2@a:6379,redis://:hunter2@b:6379", "a URL of its own"),
        ("redis://:hunter2@0.0.0.0:6379", "wildcard"),
        ("redis://:hunter2@cache?ssl=true", "use the scheme rediss://"),
        ("redis://cache/0?protocol=resp3&useTLS=1&db=2", "use the scheme rediss://"),
        ("redis://cache?tls", "use the scheme rediss://"),
        ("redis://cache?sslmode=require&password=hunter@2", "use the scheme rediss://"),
        ("redis://cache?scheme=tls", "use the scheme rediss://"),
        ("redis://cache?ssl_cert_reqs=none", "use the scheme rediss://"),
        ("redis://cache/#insecure", "use the scheme rediss://"),
        ("redis://:hunter2@cache?db=2", "delete the parameter, which keeps your records"),
        ("redis://cache/2?DB=0", "delete the parameter, which keeps your records"),
        ("redis://cache?defaultDatabase=staging", "delete the parameter, which keeps your records"),
        ("redis://cache?keyPrefix=staging:", "delete the parameter, which keeps your records"),
        ("", "expected the form"),
        ("cache:6380,password=hunter2,ssl=True", "expected the form"),
        ("https://app:hunter2@cache", "expected the form"),
        ("redis://app:hunter2@cache/first", "expected the form"),
    ] {
        for result in [
            RedisStoreBuilder::from_url(url),
            RedisStoreBuilder::from_seeds(["redis://a", url]),
            RedisStoreBuilder::from_sentinels([url], "redis://main"),
            RedisStoreBuilder::from_sentinels(["redis://a"], url),
        ] {
            let message = result.unwrap_err().to_string();
            assert!(message.contains(expected) && !message.contains("hunter"), "{url}: {message}");
        }
    }
}

#[test]
fn a_part_of_a_url_that_is_ignored_causes_one_warning() {
    for (url, expected) in [
        ("redis://cache?ssl=false&ssl_cert_reqs=none", "ignored; remove it"),
        ("redis://app:12#hunter-tls@cache", "# as %23"),
        ("redis://cache?password=hunter2", "before the host"),
        ("redis://hunter2@cache", "no password"),
        ("redis://app:12#hunter@cache", "# as %23"),
        ("redis://app:?hunter@cache", "? as %3F"),
    ] {
        for builder in [
            RedisStoreBuilder::from_url(url),
            RedisStoreBuilder::from_seeds([url, url]),
            RedisStoreBuilder::from_sentinels(["redis://a", url], "redis://main"),
            RedisStoreBuilder::from_sentinels(["redis://a"], url),
        ] {
            assert_warns_once(&build(builder).1, expected);
        }
    }
    #[cfg(any(feature = "tls-rustls", feature = "tls-native-tls"))]
    assert_warns_once(&build(RedisStoreBuilder::from_url("rediss://cache?ssl_cert_reqs=none")).1, "ignored; remove it");
}

#[test]
fn valid_urls_and_prefixes_cause_no_warning() {
    for url in [
        " redis://cache:6379/1\r\n",
        "redis://app:a@b%2F100%@cache?protocol=resp3",
        "redis://[::1]/?",
        "redis://cache?ssl=False&db=0",
        "redis://cache/2?database=2&sslmode=disable",
        #[cfg(any(feature = "tls-rustls", feature = "tls-native-tls"))]
        "rediss://cache?ssl=true",
        #[cfg(unix)]
        "unix:///run/redis.sock?db=1&user=app&pass=a@b",
        #[cfg(any(feature = "tls-rustls", feature = "tls-native-tls"))]
        "rediss://cache/#insecure",
    ] {
        let builder = RedisStoreBuilder::from_url(url).map(|builder| builder.prefix("o'brien:café"));
        assert_eq!(build(builder).1, [""; 0], "{url}");
    }
}

#[tokio::test]
async fn a_url_with_a_warning_connects_as_written() {
    let server = server();
    let (store, log) = build(RedisStoreBuilder::from_url(&format!("{}?timeout=5", server.url())));
    assert_warns_once(&log, "is ignored");
    let engine = patient(store);
    assert!(call(&engine, "k").await.unwrap());
    assert!(has_record(&server, "k"));
    assert!(engine.preflight().await.unwrap().to_string().contains("is ignored"));
}

#[tokio::test]
async fn a_prefix_with_stray_characters_is_used_as_written_with_one_warning() {
    let server = server();
    let builder = |prefix| RedisStoreBuilder::from_url(&server.url()).map(|builder| builder.prefix(prefix));
    for prefix in ["\"app\"", "'app'", "\u{feff}app"] {
        let (store, log) = build(builder(prefix));
        assert_warns_once(&log, "prefix includes quotes or an invisible character");
        let engine = patient(store);
        assert!(call(&engine, "k").await.unwrap());
        assert_eq!(server.command(&["EXISTS", &format!("{prefix}:{{topology::k}}")]).unwrap().int(), Some(1));
        assert!(engine.preflight().await.unwrap().to_string().contains("prefix includes quotes"));
    }
    assert!(builder("app\r").unwrap().build().unwrap_err().to_string().contains("line ending"));
}

#[tokio::test]
async fn a_password_that_was_decoded_by_mistake_is_explained() {
    let server = server();
    run(&server, "ACL SETUSER app on >hunter%32 ~* +@all");
    let engine = |login| patient(RedisStore::from_url(&server.url().replace("//", login)).unwrap());
    let message = engine("//app:hunter%32@").ready().await.unwrap_err().to_string();
    assert!(message.contains("%25") && !message.contains("hunter"), "{message}");
    engine("//app:hunter%2532@").ready().await.unwrap();
}
