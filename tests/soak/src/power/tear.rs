//! Builds the disk image that a power cut leaves, by choosing which unsynced changes survive.
//!
//! Content survives in units: sectors of 512 bytes or pages of 4 KiB. Each unit keeps one of its states since the last
//! sync, because the page cache never writes half a unit. Lengths and names keep a prefix of their changes, chosen
//! separately for each file and directory.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::disk_model::{Disk, File, Id, Node, ROOT, rename, resize};
use super::events::Change;
use covenant_tests::faults::dice::Dice;

const SECTOR_BYTES: usize = 512;
const PAGE_BYTES: usize = 4096;

/// Which of the unsynced changes survive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
#[serde(rename_all = "kebab-case")]
pub enum Survival {
    /// None.
    None,
    /// All: the process died and the power stayed.
    All,
    /// The first ones.
    Prefix,
    /// The last ones.
    Suffix,
    /// The last one only.
    LastOnly,
    /// All but one unit.
    OneLost,
    /// A random choice per sector.
    Sectors,
    /// A random choice per page.
    Pages,
}

impl Survival {
    /// All of them.
    pub const ALL: [Self; 8] = [
        Self::None,
        Self::All,
        Self::Prefix,
        Self::Suffix,
        Self::LastOnly,
        Self::OneLost,
        Self::Sectors,
        Self::Pages,
    ];

    /// Draws a kind of survival, favouring `Sectors` and `Pages`.
    pub fn any(dice: &mut Dice) -> Self {
        if dice.chance(40) {
            return [Self::Sectors, Self::Pages][dice.below(2)];
        }
        Self::ALL[dice.below(Self::ALL.len())]
    }
}

/// Draws the length of the prefix of `all` changes that survives.
fn prefix(survival: Survival, all: usize, dice: &mut Dice) -> usize {
    match survival {
        Survival::None => 0,
        Survival::All => all,
        // Favour the extremes, which expose the most bugs.
        _ => match dice.below(4) {
            0 => 0,
            1 => all,
            _ => dice.below(all + 1),
        },
    }
}

/// The bytes that a change touches, in a file that is at most `length` long.
fn touched(change: &Change, length: usize) -> Range<usize> {
    match change {
        Change::Written { offset, bytes } => *offset..offset + bytes.len(),
        Change::Hole { offset, bytes } => (*offset).min(length)..(offset + bytes).min(length),
        Change::Length(to) => (*to).min(length)..length,
        _ => 0..0,
    }
}

fn units(range: &Range<usize>, unit: usize) -> Range<usize> {
    if range.is_empty() {
        0..0
    } else {
        range.start / unit..(range.end - 1) / unit + 1
    }
}

/// The content of a file after the cut.
pub fn tear(file: &File, survival: Survival, dice: &mut Dice) -> Vec<u8> {
    let mut content = file.durable.clone();
    let changes = &file.pending;
    if changes.is_empty() {
        return content;
    }
    let mut lengths = vec![content.len()];
    for change in changes {
        let length = lengths[lengths.len() - 1];
        lengths.push(match change {
            Change::Written { offset, bytes } => length.max(offset + bytes.len()),
            Change::Length(to) => *to,
            Change::Extended(to) => length.max(*to),
            _ => length,
        });
    }
    let longest = lengths.iter().copied().max().unwrap_or(0);
    let unit = match survival {
        Survival::Pages => PAGE_BYTES,
        Survival::Sectors => SECTOR_BYTES,
        _ => [SECTOR_BYTES, PAGE_BYTES][dice.below(2)],
    };
    let mut by_unit: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (at, change) in changes.iter().enumerate() {
        units(&touched(change, longest), unit).for_each(|n| by_unit.entry(n).or_default().push(at));
    }
    let kept_length = choose(&mut by_unit, changes.len(), survival, dice);
    resize(&mut content, longest);
    for (number, kept) in by_unit {
        for change in kept.into_iter().map(|at| &changes[at]) {
            let range = touched(change, longest);
            let start = range.start.max(number * unit);
            let end = range.end.min((number + 1) * unit);
            match change {
                Change::Written { offset, bytes } => {
                    content[start..end].copy_from_slice(&bytes[start - offset..end - offset]);
                }
                _ => content[start..end].fill(0),
            }
        }
    }
    content.truncate(lengths[kept_length]);
    content
}

/// Leaves in each unit's list the changes that survive, and returns how many of `all` changes count for the length.
fn choose(units: &mut BTreeMap<usize, Vec<usize>>, all: usize, survival: Survival, dice: &mut Dice) -> usize {
    let mut kept_length = prefix(survival, all, dice);
    match survival {
        Survival::None => units.clear(),
        Survival::All => {}
        Survival::Prefix => {
            kept_length = dice.below(all + 1);
            for changes in units.values_mut() {
                changes.retain(|at| *at < kept_length);
            }
        }
        Survival::LastOnly => units.retain(|_, changes| changes.contains(&(all - 1))),
        Survival::Suffix => {
            let from = dice.below(all);
            units.retain(|_, changes| changes.last() >= Some(&from));
        }
        Survival::OneLost => {
            let lost = dice.below(units.len());
            if let Some(changes) = units.values_mut().nth(lost) {
                changes.truncate(dice.below(changes.len()));
            }
            kept_length = all;
        }
        Survival::Sectors | Survival::Pages => {
            let chance = [10, 50, 90][dice.below(3)];
            for changes in units.values_mut() {
                if !dice.chance(chance) {
                    changes.truncate(dice.below(changes.len()));
                }
            }
        }
    }
    kept_length
}

/// Writes the image of a disk into `into`. Each top directory is a node, with its own survival (`All` if not given).
pub fn write(disk: &Disk, nodes: &HashMap<String, Survival>, dice: &mut Dice, into: &Path) -> Result<()> {
    fs::create_dir_all(into)?;
    let Node::Directory(root) = disk.node(ROOT) else {
        return Ok(());
    };
    // A node's directory may itself not be durable yet. That node's survival decides.
    let mut names = root.durable.clone();
    for naming in &root.pending {
        let of_this = match naming {
            super::disk_model::Naming::Made(name, _) | super::disk_model::Naming::Removed(name) => name,
            super::disk_model::Naming::Renamed(from, _) => from,
        };
        let survival = nodes.get(of_this).copied().unwrap_or(Survival::All);
        if prefix(survival, 1, dice) == 1 {
            rename(&mut names, [naming]);
        }
    }
    for (name, id) in names {
        let survival = nodes.get(&name).copied().unwrap_or(Survival::All);
        write_node(disk, id, survival, dice, &into.join(name))?;
    }
    Ok(())
}

fn write_node(disk: &Disk, id: Id, survival: Survival, dice: &mut Dice, path: &Path) -> Result<()> {
    match disk.node(id) {
        Node::File(file) => write_file(&tear(file, survival, dice), path),
        Node::Directory(directory) => {
            let kept = prefix(survival, directory.pending.len(), dice);
            let mut names = directory.durable.clone();
            rename(&mut names, &directory.pending[..kept]);
            fs::create_dir(path)?;
            for (name, id) in names {
                write_node(disk, id, survival, dice, &path.join(name))?;
            }
            Ok(())
        }
    }
}

/// Writes a file, leaving all-zero pages as holes, like ranges that were never written.
fn write_file(content: &[u8], path: &Path) -> Result<()> {
    let file = fs::File::create_new(path)?;
    file.set_len(content.len() as u64)?;
    for (number, page) in content.chunks(PAGE_BYTES).enumerate() {
        if *page != [0; PAGE_BYTES][..page.len()] {
            file.write_all_at(page, (number * PAGE_BYTES) as u64)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(offset: usize, byte: u8, bytes: usize) -> Change {
        Change::Written {
            offset,
            bytes: vec![byte; bytes],
        }
    }

    fn file(durable: Vec<u8>, pending: Vec<Change>) -> File {
        let mut file = File::default();
        file.durable = durable;
        file.pending = pending;
        file
    }

    #[test]
    fn what_was_synced_and_not_touched_again_survives_every_cut() {
        let file = file(vec![1; 8192], vec![written(4096, 2, 4096), written(8192, 3, 100)]);
        for (seed, survival) in (0..200).flat_map(|seed| Survival::ALL.map(|survival| (seed, survival))) {
            let content = tear(&file, survival, &mut Dice::seeded(seed));
            assert!(content.len() >= 8192 && content[..4096] == vec![1; 4096]);
            assert!(content[4096..8192].iter().all(|byte| [1, 2].contains(byte)));
        }
    }

    #[test]
    fn all_is_what_the_page_cache_holds_and_none_is_what_was_synced() {
        let changes = vec![
            written(10, 7, 5_000),
            Change::Length(100),
            written(600, 9, 10),
            Change::Hole {
                offset: 0,
                bytes: 512,
            },
        ];
        let mut now = vec![1; 20];
        for change in &changes {
            super::super::disk_model::apply(&mut now, change);
        }
        let file = file(vec![1; 20], changes);
        assert_eq!(tear(&file, Survival::All, &mut Dice::seeded(1)), now);
        assert_eq!(tear(&file, Survival::None, &mut Dice::seeded(1)), vec![1; 20]);
    }

    #[test]
    fn a_sector_is_in_one_of_its_states_and_never_torn() {
        let file = file(vec![0; 4096], vec![written(0, 1, 4096), written(0, 2, 4096)]);
        let mut mixed = false;
        for seed in 0..100 {
            let content = tear(&file, Survival::Sectors, &mut Dice::seeded(seed));
            for sector in content.chunks(SECTOR_BYTES) {
                assert!(sector.iter().all(|byte| *byte == sector[0]));
            }
            mixed |= content[0] != content[512];
        }
        assert!(mixed, "no image was torn");
    }
}
