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
