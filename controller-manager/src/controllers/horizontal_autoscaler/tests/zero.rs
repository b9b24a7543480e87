//! Scaling to zero and back (KEP-2021).

use super::*;

fn value(amount: &str) -> Value {
    json!({"type": "Value", "value": amount})
}

/// Syncs with that length of the queue, and returns the new size.
fn size(fixture: &mut Fixture, second: i64, length: i64) -> i32 {
    fixture.sync(second, Ok(vec![Ok(Reading::Total(length * 1000))]));
    fixture.replicas
}

/// An autoscaler that has removed its last pod.
fn idle(target: Value) -> Fixture {
    let autoscaler = with(&autoscaler(&[external(target)]), "spec.minReplicas", json!(0));
    let mut fixture = Fixture { allows_zero: true, ..Fixture::new(&autoscaler, 1, &pods("a").0) };
    assert_eq!(size(&mut fixture, 0, 0), 0);
    assert_eq!(fixture.condition("ScaledToZero"), "True ScaledToZero");
    Fixture { pods: Vec::new(), ..fixture }
}

#[test]
fn any_load_brings_pods_back_even_within_the_tolerance() {
    for (length, expected) in [(1, 1), (10, 1), (25, 3)] {
        for mut fixture in [value("10"), average("10")].map(idle) {
            assert_eq!(size(&mut fixture, 15, 0), 0);
            assert_eq!(size(&mut fixture, 30, length), expected);
            assert_eq!(fixture.condition("ScaledToZero"), "False NotScaledToZero");
        }
    }
}

#[test]
fn a_starting_pod_stays_and_a_users_zero_pauses() {
    let pods = vec![Arc::new(parse(&pod("a", "pending")))];
    let mut fixture = Fixture { replicas: 1, pods, ..idle(value("10")) };
    assert_eq!(size(&mut fixture, 15, 5), 1);
    fixture.replicas = 0;
    assert_eq!(size(&mut fixture, 30, 5), 0);
    assert_eq!(fixture.condition("ScalingActive"), "False ScalingDisabled");
}

#[test]
fn a_raised_minimum_needs_no_metrics() {
    let mut fixture = idle(average("10"));
    for min in [0, 2] {
        fixture.autoscaler.spec.min_replicas = Some(min);
        fixture.sync(15, Ok(vec![unavailable("external")]));
        assert_eq!(fixture.replicas, min);
    }
}

#[test]
fn without_the_gate_zero_is_neither_left_nor_reached() {
    let mut fixture = Fixture { allows_zero: false, ..idle(average("10")) };
    assert_eq!(size(&mut fixture, 15, 50), 0);
    assert!(!json!(fixture.autoscaler.status).to_string().contains("ScaledToZero"));
    fixture.replicas = 2;
    let plan = fixture.sync(30, Ok(vec![Ok(Reading::Total(0))]));
    assert_eq!((fixture.replicas, plan.report.events[0].1), (1, "ScaleToZeroUnavailable"));
}
