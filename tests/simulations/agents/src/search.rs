//! Chooses the moves: at random from a seed, or all of them in every order.

use std::collections::{BTreeSet, HashSet};
use std::hash::BuildHasher;

use crate::broker::Step;
use crate::moves::{Fault, Move};
use crate::world::{Budget, Checked, Phase, Plant, Setup, World};

const MAX_MOVES: usize = 400;

/// Runs one seed, and returns the situations that it met. `path` gets the moves.
pub(crate) fn simulate(
    seed: u64,
    plant: Option<Plant>,
    path: &mut Vec<Move>,
) -> Checked<BTreeSet<&'static str>> {
    let mut random = fastrand::Rng::with_seed(seed);
    let setup = Setup {
        transactions: random.usize(1..=3),
        databases: random.usize(1..=2),
        has_neighbour: random.u8(..4) == 0,
        has_accidents: seed % 2 == 1,
        settles: seed % 4 == 1,
        shares_a_server: seed % 16 == 11 && !seed.is_multiple_of(3),
        attests: seed % 2 == 1 && seed % 64 >= 32,
        has_broker: seed.is_multiple_of(3),
        plant,
    };
    let budget = Budget {
        faults: random.u8(..7),
        waits: random.u8(..5),
        sweeps: random.u8(..12) * (1 + u8::from(setup.has_accidents)),
    };
    let mut world = World::new(setup, budget);
    // Each run has its own pace, and its own agent whose requests are slow.
    let (calm, slow) = (random.usize(2..24), random.usize(..4));
    let healthy_moves = if setup.shares_a_server {
        random.usize(..MAX_MOVES)
    } else if seed % 16 > 8 && setup.has_accidents {
        random.usize(..MAX_MOVES / 2)
    } else {
        0
    };
    for made in 0..healthy_moves + MAX_MOVES {
        if seed % 5 < 2 && setup.databases == 2 && random.usize(..calm) < 2 {
            path.push(Move::Read);
            world.make(Move::Read)?;
        }
        let mut moves = if random.usize(..calm) == 0 && made >= healthy_moves {
            world.faults()
        } else {
            world.moves()
        };
        if random.usize(..if made < healthy_moves { 3 } else { calm }) != 0 {
            moves.retain(|one| !is_rare(&world, one, slow));
        }
        if setup.has_accidents && made >= healthy_moves && random.usize(..8) != 0 {
            moves.retain(|one| !spoils_accidents(&world, one));
        }
        // The databases' earlier states are so many that a log would hardly ever be lost together with one.
        if seed % 8 >= 5
            && setup.has_accidents
            && random.bool()
            && moves.contains(&Move::Fault(Fault::LoseLog))
            && !world.was_replaced
        {
            moves.retain(|one| matches!(one, Move::Fault(Fault::LoseLog | Fault::Backup | Fault::Restore)));
        }
        favour_going_back(&world, seed, &mut random, &mut moves);
        if let Some(mut one) = random.choice(moves) {
            if let Move::Connect(agent) = one
                && setup.has_accidents
                && !world.decided.is_empty()
            {
                one = Move::Join(agent, random.usize(1..12));
            }
            path.push(one.clone());
            world.make(one)?;
        }
    }
    Ok(world.end()?.seen.0)
}

/// Takes the log back soon if that is possible, and then keeps the database that knows of the loss away for long.
fn favour_going_back(world: &World, seed: u64, random: &mut fastrand::Rng, moves: &mut Vec<Move>) {
    let goes_back = |one: &Move| matches!(one, Move::Fault(Fault::GoBack(..)));
    if moves.iter().any(goes_back) && (seed % 32 == 11 || random.bool()) {
        moves.retain(goes_back);
    }
    if let Some(unchecked) = &world.accidents.0.unchecked
        && random.usize(..40) != 0
    {
        let is_witness = |agent: usize| world.agents[agent].database == unchecked.witness;
        moves.retain(|one| !matches!(one, Move::Connect(agent) if is_witness(*agent)));
    }
}

fn is_rare(world: &World, one: &Move, slow: usize) -> bool {
    matches!(
        one,
        Move::Wait | Move::Early(_) | Move::Sweep(_) | Move::Report(_) | Move::Broker(Step::List(_))
    ) || matches!(one, Move::Perform(at, _) if *at == slow)
        || matches!(one, Move::Connect(at) if *at == slow && world.agents[*at].is_connected)
}

/// Whether this move makes it unlikely that an accident does harm. One needs a commit before it and a transaction after it,
/// and a log that was put back needs time to sweep before it learns of that.
fn spoils_accidents(world: &World, one: &Move) -> bool {
    let has_begun = world.applications.iter().any(|one| one.phase != Phase::Gone);
    match one {
        Move::Fault(_) => world.decided.is_empty(),
        Move::Prepare if world.decided.is_empty() => has_begun,
        Move::Prepare => world.budget.faults > 0 && !world.is_key_free(),
        Move::Connect(agent) => world.accidents.0.informed == Some(world.agents[*agent].database),
        _ => false,
    }
}

/// Visits every state that can be reached within the budget, and returns their number. After an error, `path` leads to it.
pub(crate) fn explore(setup: Setup, budget: Budget, path: &mut Vec<Move>) -> Checked<usize> {
    let mut world = World::new(setup, budget);
    while let Some(one) = world.progress().into_iter().next() {
        world.make(one)?;
    }
    let mut visited = HashSet::new();
    visit(&world, &mut visited, path)?;
    Ok(visited.len())
}

fn visit(world: &World, visited: &mut HashSet<u64>, path: &mut Vec<Move>) -> Checked {
    if !visited.insert(foldhash::quality::FixedState::default().hash_one(world)) {
        return Ok(());
    }
    if visited.len().is_multiple_of(200_000) {
        eprintln!("{} states", visited.len());
    }
    if world.progress().is_empty() {
        world.clone().end()?;
    }
    for one in world.moves().into_iter().chain(world.faults()) {
        let mut next = world.clone();
        path.push(one.clone());
        next.make(one)?;
        visit(&next, visited, path)?;
        path.pop();
    }
    Ok(())
}
