//! Injects one fault of a plan and ends it.

use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::Instant;

use super::callers::Counts;
use super::nodes::{Node, Nodes, kill_database};
use super::plan::{Cut, Fault, Injected};
use covenant_tests::process::Process;

/// The delay before restarting a process that a full disk ended, as a supervisor would wait.
const STARVED_PAUSE: Duration = Duration::from_millis(100);

/// How long a process may take to end after a write has failed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// How much longer than planned a cut between hosts waits for a packet to lose. An idle session pings every 2 s.
const PACKET_TIMEOUT: Duration = Duration::from_secs(3);
const PACKET_PAUSE: Duration = Duration::from_millis(100);

/// Injects one fault and ends it. Returns whether it hit anything: a running process while calls were in progress, a
/// connection in use, packets between hosts, a failed write, or a reading of the clock.
pub(super) async fn inject(nodes: &Nodes, counts: &Counts, fault: Fault) -> Result<bool> {
    let over = counts.over();
    let lasts = Duration::from_millis(fault.for_ms);
    match fault.what {
        Injected::Kill { who } => {
            let node = nodes.node(who);
            let mut state = node.state.lock().await;
            let ran = !state.server.process().has_ended()?;
            state.server.kill()?;
            node.record_end(&mut state, ran)?;
            tokio::time::sleep(lasts).await;
            node.begin(&mut state).await?;
            Ok(ran && counts.under_way_since(over) > 0)
        }
        Injected::KillDatabase { of } => {
            let Some(database) = &nodes.participants[of].database else {
                bail!("{} is kept in no database", nodes.participants[of].name)
            };
            kill_database(database, lasts).await?;
            Ok(counts.under_way_since(over) > 0)
        }
        Injected::Pause { who } => {
            let mut state = nodes.node(who).state.lock().await;
            let ran = !state.server.process().has_ended()?;
            if ran {
                state.server.process().pause()?;
                tokio::time::sleep(lasts).await;
                state.server.process().go_on()?;
            }
            Ok(ran && counts.under_way_since(over) > 0)
        }
        Injected::Cut { line, cut } => {
            let _turn = nodes.lines.turn(line).await;
            let before = nodes.lines.met(line, cut)?;
            nodes.lines.set(line, cut, true)?;
            tokio::time::sleep(lasts).await;
            // A line is idle while all callers wait for the end of another fault.
            let until = Instant::now() + PACKET_TIMEOUT;
            while Cut::OF_HOSTS.contains(&cut)
                && nodes.lines.met(line, cut)? == before
                && Instant::now() < until
            {
                tokio::time::sleep(PACKET_PAUSE).await;
            }
            nodes.lines.set(line, cut, false)?;
            Ok(nodes.lines.met(line, cut)? > before)
        }
        Injected::DiskFull { who } => starve(nodes.node(who), lasts).await,
        Injected::Clock { who, step_ms } => {
            let clock = &nodes.node(who).clock;
            let before = clock.told()?;
            clock.step(step_ms)?;
            tokio::time::sleep(lasts).await;
            clock.step(0)?;
            Ok(clock.told()? > before)
        }
    }
}

/// Fills a process's disk. If the process exits, it is restarted while the disk is full (which may fail) and again
/// afterwards (which must succeed). Returns whether the process noticed: it exited or refused new work.
async fn starve(node: &Node, lasts: Duration) -> Result<bool> {
    let Some(disk) = &node.disk else {
        bail!("{} has no disk of its own", node.name)
    };
    let mut state = node.state.lock().await;
    let before = state.starved_ends;
    let until = Instant::now() + lasts;
    state.starved = true;
    disk.fill()?;
    while Instant::now() < until {
        if state.server.process().has_ended()? {
            node.record_end(&mut state, false)?;
            state.starved = true;
            state.server.respawn()?;
        }
        tokio::time::sleep(STARVED_PAUSE).await;
    }
    let lines = state.server.process().stderr();
    let noticed = lines.iter().any(|line| line.contains("the disk is full"));
    disk.free()?;
    // A process that was starting may have hit the full disk, or may have come up.
    let is_up = !state.server.process().has_ended()? && state.server.wait_ready().await.is_ok();
    if is_up && !ends_by_its_last_write(state.server.process()).await {
        state.starved = false;
        return Ok(noticed || state.starved_ends > before);
    }
    node.record_end(&mut state, false)?;
    node.begin(&mut state).await?;
    Ok(noticed || state.starved_ends > before)
}

/// A write that fails in the last moment of a full disk ends the process only when there is room again.
async fn ends_by_its_last_write(process: &mut Process) -> bool {
    let names_the_disk = |line: &String| line.contains("No space left on device");
    process.exited(EXIT_TIMEOUT).await.is_ok() && process.stderr().iter().any(names_the_disk)
}
