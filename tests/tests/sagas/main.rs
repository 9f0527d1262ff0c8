//! Sagas with real processes.
