//! Tests that a caller's trace context travels with its transaction and changes nothing else.

use super::*;

fn trace(span_id: u64) -> Trace {
    Noted(Some(Arc::new(TraceContext {
        trace_id: 7,
        span_id,
        sampled: true,
        state: "".into(),
    })))
}

fn runs(bench: &mut Bench, id: &str, trace: Trace) -> Vec<String> {
    let created = bench.created(id);
    bench.runs(Execute {
        trace,
        ..execute(id, "a b", created, Wait::Decided)
    })
}

/// The spans that the PREPAREs and COMMITs of the last event belong to.
fn spans(bench: &Bench) -> Vec<Option<u64>> {
    let of = |trace: &Trace| Some(trace.0.as_ref().map(|context| context.span_id));
    let span = |effect: &Effect| {
        if let Effect::Send { message, .. } = effect
            && let ToParticipant::Prepare { trace, .. } = message
        {
            return of(trace);
        }
        if let Effect::Append { record, .. } = effect
            && let Record::Commit(outcome) = record
        {
            return of(&outcome.trace);
        }
        None
    };
    bench.effects.iter().filter_map(span).collect()
}

#[test]
fn the_first_callers_trace_goes_with_prepare_and_into_commit_and_is_there_after_a_restart() {
    let mut bench = Bench::new("a b");
    runs(&mut bench, "T1", trace(1));
    assert_eq!(spans(&bench), [Some(1), Some(1)]);
    let again = runs(&mut bench, "T1", trace(2));
    assert!(again.is_empty(), "the same request, which attaches: {again:?}");
    bench.play("a: YES 1/1; b: YES 1/1");
    assert_eq!(spans(&bench), [Some(1)]);
    bench.play("force; crash; force");
    assert_eq!(
        bench.machine.trace(xid(1, 1)).map(|context| context.span_id),
        Some(1)
    );
    runs(&mut bench, "T2", Trace::default());
    assert_eq!(bench.machine.trace(xid(2, 1)), None);
}
