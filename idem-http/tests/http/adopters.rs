//! Services that wrote their own idempotency code. Each module restates what one service's clients see, on idem.

mod lemmy;
mod meteroid;
mod stregsystemet;
mod svix;
