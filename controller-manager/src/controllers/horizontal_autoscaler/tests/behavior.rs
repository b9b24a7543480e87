//! Stabilization and rate policies over time.

use super::super::plan::resume;
use super::*;

/// An autoscaler whose recommendation is the value of its metric.
fn fixture(behavior: Value, replicas: i32) -> Fixture {
    Fixture::new(&with(&autoscaler(&[external(average("1"))]), "spec.behavior", behavior), replicas, &[])
}

/// Each step is the second, the recommendation and the size that must follow.
#[track_caller]
fn play(fixture: &mut Fixture, steps: &[(i64, i64, i32)]) {
    for &(second, recommended, expected) in steps {
        fixture.sync(second, Ok(vec![Ok(Reading::Total(recommended * 1000))]));
        assert_eq!(fixture.replicas, expected, "at second {second}");
    }
}

fn rules(select: &str, policies: &[(&str, i32)]) -> Value {
    let policies =
        policies.iter().map(|(kind, value)| json!({"type": kind, "value": value, "periodSeconds": 60}));
    json!({"stabilizationWindowSeconds": 0, "selectPolicy": select, "policies": policies.collect::<Value>()})
}

#[test]
fn without_behavior_it_doubles_per_sync_and_waits_five_minutes_to_shrink() {
    let mut fixture = fixture(Value::Null, 1);
    play(&mut fixture, &[(0, 20, 4), (15, 20, 8)]);
    assert_eq!(fixture.condition("ScalingLimited"), "True ScaleUpLimit");
    play(&mut fixture, &[(30, 20, 16), (45, 20, 20), (100, 10, 20), (344, 0, 20)]);
    assert_eq!(fixture.condition("AbleToScale"), "True ScaleDownStabilized");
    assert_eq!(fixture.condition("ScalingLimited"), "False DesiredWithinRange");
    play(&mut fixture, &[(345, 0, 10), (400, 0, 1)]);
    assert_eq!(fixture.condition("ScalingLimited"), "True TooFewReplicas");
}

#[test]
fn the_default_policies_add_four_pods_or_double_every_fifteen_seconds() {
    let mut fixture = fixture(json!({}), 1);
    play(
        &mut fixture,
        &[(0, 500, 5), (14, 500, 5), (15, 500, 10), (30, 500, 20), (45, 500, 40), (60, 500, 80)],
    );
    play(&mut fixture, &[(75, 500, 100)]);
    assert_eq!(fixture.condition("ScalingLimited"), "True TooManyReplicas");
    play(&mut fixture, &[(374, 2, 100), (375, 2, 2)]);
}

#[test]
fn windows_take_the_most_cautious_recent_recommendation() {
    let window = |seconds: i32| json!({"stabilizationWindowSeconds": seconds});
    let mut fixture = fixture(json!({"scaleUp": window(60), "scaleDown": window(120)}), 4);
    play(&mut fixture, &[(0, 8, 4), (30, 6, 4)]);
    assert_eq!(fixture.condition("AbleToScale"), "True ScaleUpStabilized");
    play(&mut fixture, &[(60, 8, 6), (90, 8, 8), (120, 5, 8), (209, 2, 8), (210, 2, 5), (240, 2, 2)]);
}

#[test]
fn policies_limit_the_change_within_their_period() {
    let both = [("Pods", 4), ("Percent", 10)];
    let (down, up) = (|rules: Value| json!({"scaleDown": rules}), |rules: Value| json!({"scaleUp": rules}));
    // The documentation's example: 10% of 80 is 8, and of 72 is 7.2, rounded up.
    let mut large = fixture(down(rules("Max", &both)), 80);
    play(&mut large, &[(0, 10, 72), (59, 10, 72), (60, 10, 64)]);
    assert_eq!(large.condition("ScalingLimited"), "True ScaleDownLimit");
    play(&mut fixture(down(rules("Max", &both)), 20), &[(0, 1, 16)]);
    play(&mut fixture(down(rules("Min", &both)), 80), &[(0, 1, 76)]);
    play(&mut fixture(down(rules("Disabled", &both)), 80), &[(0, 1, 80), (3600, 1, 80)]);
    play(&mut fixture(up(rules("Min", &both)), 10), &[(0, 50, 11), (60, 50, 13)]);
    play(&mut fixture(up(rules("Disabled", &both)), 10), &[(0, 50, 10)]);
    // What is left of the period's allowance can be used later.
    play(&mut fixture(up(rules("Max", &both)), 2), &[(0, 3, 3), (30, 50, 6), (60, 50, 7), (90, 50, 10)]);
    // The allowance counts from the size at the start of the period, whatever happened since.
    let two = rules("Max", &[("Pods", 2)]);
    play(&mut fixture(json!({"scaleUp": two, "scaleDown": two}), 10), &[(0, 1, 8), (15, 50, 12), (30, 1, 8)]);
}

#[test]
fn a_new_leader_does_not_scale_down_early() {
    let restart = |fixture: &mut Fixture, second| {
        fixture.history = resume(&fixture.autoscaler, fixture.replicas, at(second), fixture.instant(second))
    };
    // The window starts again, and only with the first sync that has metrics.
    let mut stabilized = fixture(Value::Null, 4);
    play(&mut stabilized, &[(0, 8, 8), (200, 1, 8)]);
    restart(&mut stabilized, 250);
    stabilized.sync(250, Ok(vec![unavailable("external")]));
    play(&mut stabilized, &[(600, 1, 8), (899, 1, 8), (900, 1, 1)]);

    let behavior = json!({"scaleDown": rules("Max", &[("Pods", 1)])});
    let mut limited = fixture(behavior.clone(), 10);
    play(&mut limited, &[(0, 1, 9)]);
    restart(&mut limited, 10);
    play(&mut limited, &[(10, 1, 9), (59, 1, 9), (61, 1, 8)]);
    // The leader scaled to 7 and ended before it wrote the status.
    limited.replicas = 7;
    restart(&mut limited, 130);
    play(&mut limited, &[(130, 1, 7), (189, 1, 7), (190, 1, 6)]);

    let mut growing = fixture(behavior, 2);
    play(&mut growing, &[(0, 4, 4)]);
    restart(&mut growing, 20);
    play(&mut growing, &[(20, 8, 8)]);
}

#[test]
fn a_step_of_the_clock_changes_no_window() {
    for skew in [-36_000, 36_000] {
        let mut fixture = fixture(Value::Null, 4);
        play(&mut fixture, &[(0, 8, 8)]);
        fixture.skew = skew;
        play(&mut fixture, &[(299, 1, 8), (300, 1, 1)]);
    }
}

#[test]
fn a_former_leaders_fast_clock_delays_a_scale_down_by_one_period() {
    let mut fixture = fixture(json!({"scaleDown": rules("Max", &[("Pods", 1)])}), 10);
    fixture.skew = 36_000;
    play(&mut fixture, &[(0, 1, 9)]);

    fixture.skew = 0;
    fixture.history = resume(&fixture.autoscaler, fixture.replicas, at(10), fixture.instant(10));
    play(&mut fixture, &[(10, 1, 9), (70, 1, 9), (71, 1, 8)]);
}
