//! Tests the comparisons of databases that have stored their partners.

use super::*;

/// "stock" has swept two commits that it shared with "orders".
fn evidence(since: Option<Floor>) -> Evidence {
    let shared = Partner {
        mark: remains(1, &SWEPT).low_water,
        created: 40,
        decided: (40, 2),
    };
    Evidence {
        since,
        partners: [(Tag::of_pair("stock", "orders"), shared)].into(),
        ..Evidence::default()
    }
}

#[test]
fn a23_partners_clear_a_database_that_took_no_part_unless_an_older_agent_deleted_proofs() {
    for (since, expected) in [
        (Some(Floor::default()), ":log-0 orders:older"),
        (
            Some(Floor { counter: 1, seq: 2 }),
            ":log-0 orders:older third:older",
        ),
        (None, ":log-0 orders:older third:older"),
    ] {
        let mut desk = Desk::default();
        desk.logs
            .note_evidence(&name(1), vec![(LOG, remains(1, &SWEPT), evidence(since))], true);
        for empty in [0, 2] {
            desk.logs.note_evidence(&name(empty), Vec::new(), true);
        }
        desk.plan();
        assert_eq!(desk.listed(), expected);
    }
}

#[test]
fn a23_a_neighbour_hides_its_own_past_and_no_log_that_is_still_open() {
    for (is_shared, is_closed, expected) in [
        (true, true, ""),
        (true, false, ":log-0"),
        (false, true, ":log-f"),
        (false, false, ":log-0 :log-f"),
    ] {
        let (mut desk, known) = (Desk::default(), || evidence(Some(Floor::default())));
        let later = Remains {
            stored: Some(BEGAN - 1),
            ..remains(1, &SWEPT)
        };
        let logs = vec![
            (LOG, remains(1, &SWEPT), Evidence { is_closed, ..known() }),
            (Lineage(0xf << 124), later, Evidence { is_shared, ..known() }),
        ];
        desk.logs.note_evidence(&name(1), logs, true);
        desk.plan();
        assert_eq!(desk.listed(), expected);
    }
}

#[test]
fn a23_a_partner_that_comes_after_the_recovery_is_compared_also_beside_a_neighbour() {
    let (mut desk, known) = (Desk::default(), || evidence(Some(Floor::default())));
    for is_closed in [false, true] {
        let logs = vec![
            (LOG, remains(1, &SWEPT), Evidence { is_closed, ..known() }),
            (
                Lineage(0xf << 124),
                remains(1, &SWEPT),
                Evidence {
                    is_shared: true,
                    ..known()
                },
            ),
        ];
        desk.logs.note_evidence(&name(1), logs, !is_closed);
        desk.plan();
        desk.settle();
    }
    desk.logs.note_evidence(&name(0), Vec::new(), true);
    desk.plan();
    assert_eq!(desk.listed(), "orders:older");
}

#[test]
fn a23_a_proof_that_waits_for_a_broker_casts_no_doubt_on_a_database_whose_mark_has_passed_it() {
    for (steps, expected) in [(6, ""), (3, "orders:00000 orders:older")] {
        let (mut desk, mut stock, mut more) = (
            Desk::restored(),
            remains(1, &SWEPT),
            evidence(Some(Floor::default())),
        );
        let (_, held) = more.partners.pop_first().unwrap();
        desk.logs.note_evidence(
            &name(0),
            vec![(LOG, remains(0, &SWEPT[..steps]), more.clone())],
            true,
        );
        stock.proven.insert(branch(held.created));
        more.partners.insert(Tag::of_pair("stock", "stock"), held);
        desk.logs.note_evidence(&name(1), vec![(LOG, stock, more)], true);
        desk.plan();
        assert_eq!(desk.listed(), expected);
    }
}

/// Lets 500 databases report in turn, twice, and returns the list and the number of names in all records.
fn report_many(of: impl Fn(usize, &Name) -> (Remains, Evidence)) -> (Desk, usize) {
    let (mut desk, mut compared, mut written) = (Desk::default(), Compared::default(), 0);
    let own = OwnLog {
        began: BEGAN,
        former: &[],
        has_attempt: &|_, _| false,
        has_transaction: &|_| false,
    };
    for (at, is_first) in [true, false]
        .into_iter()
        .flat_map(|first| (0..500).map(move |at| (at, first)))
    {
        let name = Name::new(&format!("db{at:03}")).unwrap();
        let (remains, evidence) = of(at, &name);
        desk.logs
            .note_evidence(&name, vec![(LOG, remains, evidence)], is_first);
        let reporter = Some(Reporter {
            name: &name,
            is_new_copy: is_first,
        });
        for record in (desk.logs).plan_after(
            &desk.losses,
            &own,
            &|log, place, _| (own.has_attempt)(log, place),
            reporter,
            &mut compared,
        ) {
            assert!(is_first, "{record:?}");
            written += 1 + record.loss.as_ref().unwrap().participants.len();
            desk.losses.apply(record);
        }
    }
    assert_eq!(desk.logs.plan(&desk.losses, &own), []);
    (desk, written)
}

#[test]
fn a23_among_many_the_one_that_is_behind_is_found_by_its_partner_in_either_order() {
    for (behind, partner) in [(100, 400), (400, 100)] {
        let (desk, written) = report_many(|at, name| {
            let mut more = evidence(Some(Floor::default()));
            let (_, shared) = more.partners.pop_first().unwrap();
            let pair = Tag::of_pair(name.as_str(), &format!("db{behind}"));
            more.partners.extend((at == partner).then_some((pair, shared)));
            (remains(0, &SWEPT[..if at == behind { 3 } else { 6 }]), more)
        });
        assert_eq!(desk.listed(), format!(":log-0 db{behind}:older"));
        assert!(written < 500 * 30, "{written}");
    }
}

#[test]
fn a23_among_many_that_all_have_proofs_a_doubt_stops_growing_and_lasts_until_the_new_log() {
    let (desk, written) = report_many(|at, _| {
        let mut remains = remains(0, &SWEPT);
        remains.proven.insert(branch(100 + at as u64));
        (remains, evidence(Some(Floor::default())))
    });
    let ranges = Vec::from_iter(
        desk.open()
            .into_iter()
            .filter(|one| Kind::of(one) == Kind::behind(LOG)),
    );
    assert_eq!(ranges.len(), 500);
    assert!(ranges.iter().all(|one| millis(one.until) == Some(BEGAN)));
    assert!(written < 500 * 500, "{written}");
}

#[test]
fn a23_among_many_that_all_have_proofs_the_one_that_is_behind_keeps_its_finding() {
    let (desk, _) = report_many(|at, name| {
        let (mut more, pair) = (
            evidence(Some(Floor::default())),
            Tag::of_pair(name.as_str(), "db001"),
        );
        let (_, shared) = more.partners.pop_first().unwrap();
        more.partners.extend((at == 0).then_some((pair, shared)));
        let mut remains = remains(0, &SWEPT[..if at == 1 { 3 } else { 6 }]);
        remains.proven.insert(branch(100 + at as u64));
        (remains, more)
    });
    let behind = desk
        .open()
        .into_iter()
        .filter(|one| one.detail.contains("it has gone back"));
    assert_eq!(Vec::from_iter(behind.map(|one| &*one.database)), ["db001"]);
}
