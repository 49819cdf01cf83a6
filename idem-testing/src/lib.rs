//! Tools for testing that your handlers survive crashes, duplicates and store failures.
