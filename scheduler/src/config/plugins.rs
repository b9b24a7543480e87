//! A profile's `plugins`: which run at which extension point, by kube-scheduler's rules of merging.

use api::Cause;

use super::field::{Field, MAX};
use crate::profile::{FILTERS, Profile, SCORES};

pub(super) const COSCHEDULING: &str = "Coscheduling";
const PREEMPTION: &str = "DefaultPreemption";
const MULTI_POINT: &str = "multiPoint";
const POINTS: &str = "multiPoint preEnqueue queueSort preFilter filter postFilter preScore score reserve permit \
    preBind bind postBind placementGenerate placementScore";

/// The plugins and the extension points that each has. All are enabled by default.
const PLUGINS: [(&str, &str); 21] = [
    ("SchedulingGates", "preEnqueue"),
    ("PrioritySort", "queueSort"),
    ("NodeUnschedulable", "filter"),
    ("NodeName", "filter"),
    ("TaintToleration", "filter preScore score"),
    ("NodeAffinity", "preFilter filter preScore score"),
    ("NodePorts", "preFilter filter"),
    ("NodeResourcesFit", "preFilter filter preScore score"),
    ("VolumeRestrictions", "preFilter filter"),
    ("NodeVolumeLimits", "preFilter filter"),
    ("VolumeBinding", "preFilter filter preScore score reserve preBind"),
    ("VolumeZone", "preFilter filter"),
    ("PodTopologySpread", "preFilter filter preScore score"),
    ("InterPodAffinity", "preFilter filter preScore score"),
    ("DynamicResources", "preEnqueue preFilter filter postFilter score reserve preBind"),
    (PREEMPTION, "preEnqueue postFilter"),
    ("NodeResourcesBalancedAllocation", "preScore score"),
    ("ImageLocality", "score"),
    ("DefaultBinder", "bind"),
    ("NodeDeclaredFeatures", "preFilter filter"),
    (COSCHEDULING, "queueSort preFilter postFilter reserve permit postBind"),
];

/// What the file says of one extension point.
struct ExtensionPoint<'a> {
    name: &'static str,
    field: Field<'a>,
    /// The enabled plugins, each with its entry in the file.
    enabled: Vec<(&'static str, Field<'a>)>,
    disabled: Vec<&'a str>,
}

/// All extension points, `multiPoint` first.
struct ExtensionPoints<'a>(Vec<ExtensionPoint<'a>>);

/// Sets the profile's filters and scores. Returns the plugins that do anything.
pub(super) fn apply(plugins: Field<'_>, profile: &mut Profile) -> Vec<&'static str> {
    let plugins = plugins.object(POINTS);
    let points =
        ExtensionPoints(POINTS.split_whitespace().map(|name| ExtensionPoint::read(&plugins, name)).collect());
    profile.filters = FILTERS.iter().copied().filter(|plugin| points.runs(plugin, "filter")).collect();
    profile.scores.clear();
    for (plugin, default) in SCORES.iter().filter(|(plugin, _)| points.runs(plugin, "score")) {
        let entry = points.at("score").entry(plugin).or_else(|| points.at(MULTI_POINT).entry(plugin));
        // An entry replaces the default one whole, and its weight is at least 1.
        profile.scores.insert(*plugin, entry.map_or(*default, |entry| weight(entry).max(1).into()));
    }
    profile.preempts = points.runs(PREEMPTION, "postFilter");
    profile.places_groups = points.runs(COSCHEDULING, "permit");
    for (point, plugins) in [("queueSort", &["PrioritySort", COSCHEDULING][..]), ("bind", &["DefaultBinder"])]
    {
        if !plugins.iter().any(|plugin| points.runs(plugin, point)) {
            points.at(point).field.error(Cause::Required, &format!("{} must be enabled", plugins[0]));
        }
    }
    points.warn();
    let is_active = |plugin: &&str| {
        points.0[1..].iter().any(|point| {
            extends(plugin, point.name) && points.runs(plugin, deciding_point(plugin, point.name))
        })
    };
    PLUGINS.iter().map(|(plugin, _)| *plugin).filter(is_active).collect()
}

impl<'a> ExtensionPoint<'a> {
    fn read(plugins: &Field<'a>, name: &'static str) -> Self {
        let field = plugins.get(name).object("enabled disabled");
        let entries = |list: &str| field.get(list).items().into_iter().map(|one| one.object("name weight"));
        let known = PLUGINS.map(|(plugin, _)| plugin);
        let (mut enabled, mut disabled) = (Vec::new(), Vec::new());
        for entry in entries("enabled") {
            let given = entry.get("name");
            let Some(plugin) = given.required_text().and_then(|_| given.one_of(&known)) else { continue };
            if name != MULTI_POINT && !extends(plugin, name) {
                given.invalid(&format!("the plugin has no {name} extension point"));
            } else if enabled.iter().any(|(other, _)| *other == plugin) {
                given.error(Cause::Duplicate, "");
            }
            enabled.push((plugin, entry));
        }
        for entry in entries("disabled") {
            let Some(plugin) = entry.get("name").required_text() else { continue };
            if plugin != "*" && !extends(plugin, name) {
                entry.no_effect(&format!("{name} has no plugin {plugin}"));
            }
            if weight(&entry) != 0 {
                entry.get("weight").no_effect("the plugin is disabled");
            }
            disabled.push(plugin);
        }
        Self { name, field, enabled, disabled }
    }

    fn entry(&self, plugin: &str) -> Option<&Field<'a>> {
        self.enabled.iter().find(|(name, _)| *name == plugin).map(|(_, entry)| entry)
    }

    fn disables(&self, plugin: &str) -> bool {
        self.disabled.iter().any(|name| *name == "*" || *name == plugin)
    }
}

impl<'a> ExtensionPoints<'a> {
    fn at(&self, name: &str) -> &ExtensionPoint<'a> {
        self.0.iter().find(|point| point.name == name).expect("every extension point is read")
    }

    fn runs(&self, plugin: &str, point: &str) -> bool {
        let (own, all) = (self.at(point), self.at(MULTI_POINT));
        let everywhere = all.entry(plugin).is_some() || !all.disables(plugin);
        extends(plugin, point) && (own.entry(plugin).is_some() || everywhere && !own.disables(plugin))
    }

    /// Warns of each setting that has no effect.
    fn warn(&self) {
        for point in &self.0 {
            let may_score = matches!(point.name, "score" | MULTI_POINT);
            for (plugin, entry) in &point.enabled {
                let scores = SCORES.iter().any(|(name, _)| name == plugin);
                let deciding_point = deciding_point(plugin, point.name);
                if point.name == "score" && !scores {
                    entry.no_effect(&format!("{plugin} does not score"));
                } else if weight(entry) != 0 && !(may_score && scores) {
                    entry.get("weight").no_effect("only scores have a weight");
                } else if !self.runs(plugin, deciding_point) {
                    entry.no_effect(&format!("{plugin} is not enabled at {deciding_point}"));
                }
            }
            for (plugin, _) in PLUGINS.iter().filter(|(plugin, _)| extends(plugin, point.name)) {
                let deciding_point = deciding_point(plugin, point.name);
                let is_off = point.name != "queueSort" && !self.runs(plugin, point.name);
                if is_off && point.disables(plugin) && self.runs(plugin, deciding_point) {
                    point
                        .field
                        .warn(&format!("has no effect on {plugin}, which is enabled at {deciding_point}"));
                }
            }
        }
        if !self.runs("SchedulingGates", "preEnqueue") {
            let why = "has no effect on SchedulingGates: a pod with gates cannot be bound";
            self.at("preEnqueue").field.warn(why);
        }
    }
}

fn weight(entry: &Field<'_>) -> u32 {
    entry.get("weight").integer(0..=MAX).unwrap_or(0)
}

fn extends(plugin: &str, point: &str) -> bool {
    let points = PLUGINS.iter().find(|(name, _)| *name == plugin).map(|(_, points)| points);
    points.is_some_and(|points| point == MULTI_POINT || points.split(' ').any(|one| one == point))
}

/// The extension point that decides whether a plugin does its work at `point`.
fn deciding_point(plugin: &str, point: &'static str) -> &'static str {
    match (plugin, point) {
        (_, MULTI_POINT) | ("SchedulingGates" | "PrioritySort" | "DefaultBinder", _) => point,
        (COSCHEDULING, _) => "permit",
        (PREEMPTION, _) => "postFilter",
        (_, "preScore" | "score") => "score",
        _ => "filter",
    }
}
