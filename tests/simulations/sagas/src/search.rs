//! Chooses the world's moves: at random from a seed, or all of them up to a number of faults.

use std::collections::{BTreeSet, HashMap};

use crate::books::{Checked, require};
use crate::moves::Move;
use crate::plans;
use crate::world::{Plant, World};

/// Far more than any run needs whose sagas come to rest.
const MAX_MOVES: usize = 3_000;

/// Runs one seed, and returns the situations that it met. `path` gets the moves.
pub(crate) fn simulate(
    seed: u64,
    plant: Option<Plant>,
    path: &mut Vec<Move>,
) -> Checked<BTreeSet<&'static str>> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let has_http = seed % 3 == 2;
    let plans: Vec<_> = (0..rng.u8(1..=3))
        .map(|_| plans::random(&mut rng, has_http))
        .collect();
    let mut world = World::new(&plans, plant);
    let (mut faults, rarity, is_slow) = (rng.u8(..40), rng.u8(2..8), rng.bool());
    let weight = |one: &Move| match one {
        Move::Stray(..) | Move::Finish(..) | Move::Complete(_) if is_slow => 0.02,
        Move::Suspect | Move::Restore | Move::Cancel(_) => 0.2,
        Move::Order(..) | Move::Serve(_, covenant_saga::Answer::Accepted) => 6.0,
        // The rules of the grace period need a late request and a refusal in the same step.
        Move::TimeOut(_, true) | Move::Serve(_, covenant_saga::Answer::Refused(_)) if has_http => 10.0,
        _ => 1.0,
    };
    loop {
        let mut moves = world.ordinary_moves();
        if moves.is_empty() {
            world.check_at_rest()?;
            if faults == 0 || (world.machine.open() == 0 && rng.bool()) {
                return Ok(world.seen);
            }
        }
        if faults > 0
            && (moves.iter().all(|one| weight(one) < 0.1) && rng.u8(..4) > 0
                || moves.is_empty()
                || rng.u8(..rarity) == 0)
        {
            faults -= 1;
            moves = world.faults();
        }
        let mut left = rng.f64() * moves.iter().map(weight).sum::<f64>();
        let chosen = moves.iter().position(|one| {
            left -= weight(one);
            left < 0.0
        });
        play(&mut world, moves.swap_remove(chosen.unwrap_or(0)), path)?;
    }
}

fn play(world: &mut World, next: Move, path: &mut Vec<Move>) -> Checked {
    path.push(next.clone());
    require(path.len() < MAX_MOVES, "the sagas never come to rest")?;
    world.play(next)
}

/// Visits every state that one saga reaches with at most so many faults, and returns how many there are.
pub(crate) fn explore(shape: &str, faults: u8, plant: Option<Plant>, path: &mut Vec<Move>) -> Checked<usize> {
    let plans = [plans::parse(shape)];
    let mut visited = HashMap::new();
    let mut stack = vec![(World::new(&plans, plant), Move::Start("0".into()), faults, 0)];
    while let Some((mut world, next, faults, depth)) = stack.pop() {
        path.truncate(depth);
        play(&mut world, next, path)?;
        // A state is expanded again only if more faults are left this time.
        let most = visited.entry(world.fingerprint()).or_insert(None);
        if *most >= Some(faults) {
            continue;
        }
        *most = Some(faults);
        let ordinary = world.ordinary_moves();
        if ordinary.is_empty() {
            world.check_at_rest()?;
        }
        let then = |next, faults| (world.clone(), next, faults, depth + 1);
        if faults > 0 {
            stack.extend(world.faults().into_iter().map(|next| then(next, faults - 1)));
        }
        stack.extend(ordinary.into_iter().map(|next| then(next, faults)));
    }
    Ok(visited.len())
}
