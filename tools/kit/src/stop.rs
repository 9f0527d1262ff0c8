//! Stops a server or a command on a signal, or when stdin is closed.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{Notify, watch};

use crate::exit::{Exit, Failure};

/// The grace period after a server's own shutdown timeout. After it the process exits anyway.
const STOP_MARGIN_MS: u64 = 5_000;

/// Options that stop a server without a signal.
#[derive(clap::Args, Clone, Copy)]
pub struct StopArgs {
    /// Stop, as on SIGTERM, when stdin is closed. A parent that holds the pipe closes it however it exits.
    #[arg(long, hide = true)]
    stop_with_stdin: bool,
}

impl StopArgs {
    /// Starts listening for signals and, with `--stop-with-stdin`, for the end of stdin.
    pub fn start(self) -> Result<Stop, Failure> {
        // Log rotation sends SIGHUP to every server. Tokio keeps its handler after the listener is dropped.
        drop(listen(SignalKind::hangup())?);
        let ended = Arc::new(Notify::new());
        if self.stop_with_stdin {
            let reader = Arc::clone(&ended);
            let read = move || {
                // The input is ignored, and a read error counts as the end of stdin.
                let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
                reader.notify_one();
            };
            std::thread::Builder::new()
                .name("stdin".to_owned())
                .spawn(read)
                .map_err(|error| Failure::internal("STDIN", format!("no thread to read stdin: {error}")))?;
        }
        Stop::on_signal_or(async move { ended.notified().await })
    }
}

/// Calls `reload` on each SIGHUP, and logs its failure.
pub fn on_hangup(reload: impl Fn() -> Result<(), Failure> + Send + Sync + 'static) -> Result<(), Failure> {
    let (mut hangup, reload) = (listen(SignalKind::hangup())?, Arc::new(reload));
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            // Reading the TLS files can block for a second, and transactions must go on meanwhile.
            let reload = Arc::clone(&reload);
            match tokio::task::spawn_blocking(move || reload()).await {
                Ok(Ok(())) => {}
                Ok(Err(failure)) => {
                    tracing::error!(code = failure.code, "nothing changed: {}", failure.message)
                }
                Err(_) => return,
            }
        }
    });
    Ok(())
}

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::internal("SIGNAL", format!("cannot listen for signals: {error}")))
}

/// A stop request from SIGTERM or SIGINT. All clones see the same request.
#[derive(Clone)]
pub struct Stop(watch::Receiver<bool>);

impl Stop {
    /// Listens for the signals from now on.
    pub fn on_signal() -> Result<Self, Failure> {
        Self::on_signal_or(std::future::pending())
    }

    /// Like `on_signal`, but also stops when `other` completes.
    fn on_signal_or(other: impl Future<Output = ()> + Send + 'static) -> Result<Self, Failure> {
        let (mut terminate, mut interrupt) =
            (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
        let (stop, stopped) = watch::channel(false);
        tokio::spawn(async move {
            let why = tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "SIGINT",
                () = other => "the end of stdin",
            };
            tracing::info!(why, "stopping");
            stop.send_replace(true);
            // Keep the sender alive while any receiver exists.
            stop.closed().await;
        });
        Ok(Self(stopped))
    }

    /// Resolves when a signal came.
    pub async fn wait(mut self) {
        // The sender ends only with the runtime, and then nothing is left to stop.
        let _ = self.0.wait_for(|stopped| *stopped).await;
    }

    /// Runs a server until it ends. After a signal, waits at most `bound` plus a margin.
    pub async fn bounded<T>(
        self,
        bound: Duration,
        server: impl Future<Output = Result<T, Failure>>,
    ) -> Result<Exit, Failure> {
        let overdue = async {
            self.wait().await;
            tokio::time::sleep(bound + Duration::from_millis(STOP_MARGIN_MS)).await;
        };
        tokio::select! {
            result = server => result.map(|_| Exit::Done),
            () = overdue => {
                tracing::warn!(?bound, "the server did not stop in time; it will recover at its next start");
                Ok(Exit::Done)
            }
        }
    }
}

/// Awaits `answer`. Returns `None` if a signal comes first.
pub async fn unless_stopped<T>(stop: Stop, answer: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        answer = answer => Some(answer),
        () = stop.wait() => None,
    }
}

/// Lets a command clean up before SIGINT or SIGTERM ends it, with the code that a shell reports for that signal.
pub struct DelayedExit(watch::Receiver<()>);

impl DelayedExit {
    /// Listens for the signals from now on.
    pub fn start() -> Result<Self, Failure> {
        let (mut terminate, mut interrupt) =
            (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
        let (tell, told) = watch::channel(());
        tokio::spawn(async move {
            let signal = tokio::select! {
                _ = terminate.recv() => SignalKind::terminate(),
                _ = interrupt.recv() => SignalKind::interrupt(),
            };
            tell.send_replace(());
            // A second Ctrl-C does not wait.
            tokio::select! {
                () = tell.closed() => {}
                _ = interrupt.recv() => {}
            }
            std::process::exit(128 + signal.as_raw_value())
        });
        Ok(Self(told))
    }

    /// Completes when a signal has come.
    pub async fn signalled(&mut self) {
        let _ = self.0.changed().await;
    }

    /// Ends the delay. Work that a signal has cut short has no result, and waits here for the exit.
    pub async fn end<T>(self, result: Option<T>) -> T {
        drop(self);
        match result {
            Some(result) => result,
            None => std::future::pending().await,
        }
    }
}
