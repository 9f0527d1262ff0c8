//! Tests that keep the processors busy. They are one program, so that they do not run beside those that time an answer.

mod bench;
mod chaos;
mod hostile;
mod hostile_calls;
mod power_cuts;
