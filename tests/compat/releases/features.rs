//! Released Cargo features. Enabling all of them here would build every TLS library, so this reads the manifests.

#[test]
fn released_features_are_still_declared() {
    let core = "chrono conformance jiff messagepack opentelemetry time ulid uuid cache";
    let redis = "cluster sentinel tls-native-tls tls-rustls tls-rustls-webpki-roots";
    let facade = format!("{core} {redis} macros redis axum http postgres tokio-postgres tonic");
    for (manifest, features) in [
        (include_str!("../../../Cargo.toml"), facade.as_str()),
        (include_str!("../../../idem-core/Cargo.toml"), core),
        (include_str!("../../../idem-redis/Cargo.toml"), redis),
        (include_str!("../../../idem-http/Cargo.toml"), "axum tonic"),
        (include_str!("../../../idem-postgres/Cargo.toml"), "sqlx tokio-postgres"),
    ] {
        for feature in features.split(' ') {
            assert!(manifest.contains(&format!("\n{feature} = [")), "the feature `{feature}` was removed");
        }
    }
}

#[test]
fn features_of_3193f33_are_still_declared() {
    let (queue, postgres) = ("redis-streams lapin rdkafka outbox", "sqlx-09 deadpool-postgres");
    let facade = format!("{queue} {postgres} queue postgres-adapter redis-credentials compression testing");
    for (manifest, features) in [
        (include_str!("../../../Cargo.toml"), facade.as_str()),
        (include_str!("../../../idem-core/Cargo.toml"), "compression"),
        (include_str!("../../../idem-redis/Cargo.toml"), "credentials"),
        (include_str!("../../../idem-postgres/Cargo.toml"), postgres),
        (include_str!("../../../idem-queue/Cargo.toml"), queue),
    ] {
        for feature in features.split(' ') {
            assert!(manifest.contains(&format!("\n{feature} = [")), "the feature `{feature}` was removed");
        }
    }
}

#[test]
fn features_of_37d4830_are_still_declared() {
    for manifest in [include_str!("../../../Cargo.toml"), include_str!("../../../idem-http/Cargo.toml")] {
        assert!(manifest.contains("\nactix-web = ["), "the feature `actix-web` was removed");
    }
}

#[test]
fn features_of_ce13f3a_are_still_declared() {
    for manifest in [include_str!("../../../Cargo.toml"), include_str!("../../../idem-queue/Cargo.toml")] {
        assert!(manifest.contains("\noutbox-sqlx-09 = ["), "the feature `outbox-sqlx-09` was removed");
    }
}
