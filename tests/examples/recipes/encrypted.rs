//! An encrypted result.

recipe!(encrypted);

use idem::admin::{Expected, InspectReply, Key, State};
use idem::store::record::Record;
use idem::{Engine, Error, ErrorKind, Identity, with_engine};
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use support::traffic::{Day, Traffic};

async fn token(request: &str) -> Result<String, ErrorKind> {
    match issue_token(7, request).await {
        Ok(Encrypted(token)) => Ok(token),
        Err(error) => Err(error.downcast::<Error>().expect("idem's error").kind()),
    }
}

fn identity(request: &str) -> Identity {
    Identity::new("tokens.issue", Some(&Key::of(&7).expect("a scope")), &Key::of(request).expect("a key"))
}

async fn record(request: &str) -> Record {
    Engine::current().read(&identity(request)).await.expect("a reply").record.expect("a record")
}

async fn sealed(request: &str) -> Sealed {
    let State::Completed(result) = record(request).await.state else { panic!("no result is stored") };
    result.decode().expect("ciphertext")
}

/// Replaces a stored result, as an operator would.
async fn replace(request: &str, result: &(impl Serialize + DeserializeOwned + Sync)) {
    let engine = Engine::current();
    let identity = identity(request);
    let Ok(InspectReply::Known(known)) = engine.inspect(&identity).await else { panic!("there is no record") };
    engine.amend(&identity, Expected::of(&known)).completed(result).await.expect("a reply");
}

#[tokio::test]
async fn the_store_holds_only_ciphertext_and_a_duplicate_gets_the_plain_text() {
    idem::test_engine!();
    for _ in 0..2 {
        assert_eq!(token("a").await.unwrap(), "secret-1");
    }
    let has_plain_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains("secret");
    assert!(!has_plain_text(&record("a").await.to_bytes()));
    // JSON writes bytes as numbers, which would hide plain text from the check above.
    assert!(!has_plain_text(&sealed("a").await.ciphertext));

    token("b").await.unwrap();
    assert_ne!(sealed("a").await.nonce, sealed("b").await.nonce);
}

#[tokio::test]
async fn the_check_for_lossy_results_raises_no_alarm() {
    #[derive(Serialize, Deserialize)]
    struct Lossy {
        token: Encrypted<String>,
        #[serde(skip_deserializing)]
        id: u64,
    }

    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let engine = Engine::in_memory();
    for request in (0..100).map(|number| format!("request-{number}")) {
        let first = with_engine(engine.clone(), token(&request)).await.unwrap();
        assert_eq!(with_engine(engine.clone(), token(&request)).await, Ok(first));
    }
    // This result is counted, which shows that the counter works.
    let lossy = async |_| Ok::<_, Error>(Lossy { token: Encrypted(String::new()), id: 7 });
    engine.operation("lossy").key("k").fingerprint(&()).run(lossy).await.unwrap();

    let series = recorder.snapshotter().snapshot().into_vec();
    let alarms: Vec<_> = series
        .iter()
        .filter(|(key, .., value)| key.key().name() == idem::metrics::LOSSY_RESULTS && *value != DebugValue::Counter(0))
        .flat_map(|(key, ..)| key.key().labels().map(metrics::Label::value))
        .collect();
    assert_eq!(alarms, ["lossy"]);
    assert_eq!(downstream::requests("create_token"), 100);
}

#[tokio::test]
async fn consecutive_steps_of_a_rotation_replay_each_others_results() {
    idem::test_engine!();
    let steps: [(u8, &[u8]); 3] = [(1, &[1]), (1, &[1, 2]), (2, &[1, 2])];
    for (writer, reader) in [(0, 1), (1, 0), (1, 2), (2, 1)] {
        let request = format!("{writer}-{reader}");
        DEPLOYED.set(steps[writer]);
        let first = token(&request).await.unwrap();
        assert_eq!(sealed(&request).await.key_id, u32::from(steps[writer].0));
        DEPLOYED.set(steps[reader]);
        assert_eq!(token(&request).await, Ok(first));
    }

    // Once the old key is removed, its results fail to decode, and their calls don't run again.
    DEPLOYED.set((2, &[2]));
    assert_eq!(token("2-1").await.unwrap(), "secret-4");
    assert_eq!(token("1-2").await, Err(ErrorKind::Undecodable));
    assert_eq!(downstream::requests("create_token"), 4);
}

#[tokio::test]
async fn a_result_that_cannot_be_encrypted_reaches_only_its_first_caller() {
    idem::test_engine!();
    DEPLOYED.set((2, &[1]));
    assert_eq!(token("a").await.unwrap(), "secret-1");
    assert_eq!(token("a").await, Err(ErrorKind::ResultNotKept));
    assert_eq!(downstream::requests("create_token"), 1);
}

#[tokio::test]
async fn an_operator_must_store_an_intact_encrypted_result() {
    idem::test_engine!();
    token("a").await.unwrap();
    let mut altered = sealed("a").await;
    altered.ciphertext[1] ^= 1;
    replace("a", &altered).await;
    assert_eq!(token("a").await, Err(ErrorKind::Undecodable));

    replace("a", &"plain".to_owned()).await;
    assert_eq!(token("a").await, Err(ErrorKind::Undecodable));

    replace("a", &Encrypted("corrected".to_owned())).await;
    assert_eq!(token("a").await.unwrap(), "corrected");
    assert_eq!(downstream::requests("create_token"), 1);
}

/// Issues a token every minute, and rotates the key at noon. One request in thirty arrives twice.
async fn traffic(minute: u32) {
    let request = format!("request-{minute}");
    let first = issue_token(7, &request).await.expect("a token").0;
    if minute == 720 {
        DEPLOYED.set((2, &[1, 2]));
    }
    if minute.is_multiple_of(30) {
        assert_eq!(issue_token(7, &request).await.expect("a replay").0, first);
    }
}

#[test]
#[ignore = "slow"]
fn healthy_traffic_fires_only_the_alerts_that_its_recipe_names() {
    Traffic::new("encrypted result", || Day::of(traffic)).check();
}
