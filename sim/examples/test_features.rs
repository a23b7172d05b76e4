//! Empty. Cargo enables the features of dev-dependencies only when it builds a test, benchmark or example.
//! `fuzz/run.sh` builds this one, so that it can reuse the dependencies that were compiled for the tests.
