//! Services that wrote their own idempotency code. Each module restates what one service's clients see, on idem.

mod axum_sqlx_tx;
mod cdk;
mod lemmy;
mod meteroid;
mod stregsystemet;
mod svix;
mod zero_to_production;
