//! Lists the cases of some kinds in a seeded order, and builds the request bodies of each.

use std::collections::HashSet;
use std::rc::Rc;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use crate::examples::{self, Example};
use crate::fields::{self, Class, Field};
use crate::growth::{Growth, Variation};
use crate::values;

/// The larger size of a case that grows, in items or repeated units, if its body then stays within `TARGET_BYTES`.
const MAX_SIZE: usize = 2_000;
const MIN_SIZE: usize = 200;
const TARGET_BYTES: usize = 300_000;
/// The bounds of a list that grows further, to nearly the largest object that the store takes.
const FAR_SIZE: usize = 20_000;
const FAR_BYTES: usize = 1_200_000;
/// Above the limits that most short lists have.
const PROBE_SIZE: usize = 130;
/// Tried in turn for a list that may not be as long as the larger size.
const LIMITED_SIZES: [usize; 5] = [100, 64, 32, 16, 8];
/// The sizes of two lists that grow together: the square of one is within the limits on products, and the other's far past.
const PRODUCT_SIZES: [usize; 2] = [50, 500];
/// Cases for each example in which several numbers are extreme at once.
const COMBINATIONS: usize = 24;

/// One way to make an example extreme.
pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) example: &'static Example,
    pub(crate) mutation: Mutation,
}

pub(crate) enum Mutation {
    /// Fields get these values; none, for the example itself.
    Set(Vec<(Rc<Field>, Value)>),
    /// A field grows, with items that differ in the first way that is valid unless a way is given.
    Grow(Rc<Field>, Option<Growth>),
    /// Several lists and maps grow at once, which shows a product of two.
    GrowAll(Vec<Rc<Field>>),
}

/// The request bodies of a case.
pub(crate) enum Bodies {
    One(Value),
    /// A small body, and one with ten times the items.
    Two([Value; 2]),
}

/// Request bodies of these kinds with their cases' names, valid or not, for sending to a cluster. Every other one is large.
pub fn requests(kinds: &[&str], seed: u64) -> impl Iterator<Item = (String, Value)> + use<> {
    let (small, large): (Vec<_>, Vec<_>) =
        of(kinds, seed).into_iter().partition(|case| matches!(case.mutation, Mutation::Set(_)));
    let body = |case: Case| match case.bodies()? {
        Bodies::One(body) | Bodies::Two([_, body]) => Some((case.name, body)),
    };
    small.into_iter().zip(large).flat_map(<[Case; 2]>::from).filter_map(body)
}

fn examples_of(kinds: &[&str]) -> Vec<&'static Example> {
    let examples = examples::all().iter();
    let examples: Vec<_> =
        examples.filter(|one| kinds.is_empty() || kinds.contains(&&*one.resource.kind)).collect();
    for kind in kinds {
        assert!(examples.iter().any(|example| example.resource.kind == *kind), "{kind} has no example");
    }
    examples
}

/// A case for each pair of lists and maps that an example has outside its metadata.
pub(crate) fn pairs(kinds: &[&str], seed: u64) -> Vec<Case> {
    let label = |field: &Field| match field.class {
        _ if !field.absent.is_empty() || field.pointer.starts_with("/metadata") => None,
        Class::List(index) => Some(format!("{}/{index}", field.pointer)),
        Class::Map => Some(field.pointer.clone()),
        _ => None,
    };
    let mut cases = Vec::new();
    for example in examples_of(kinds) {
        let lists: Vec<_> = fields::of(example)
            .into_iter()
            .filter_map(|field| Some((label(&field)?, Rc::new(field))))
            .collect();
        for (index, (first, one)) in lists.iter().enumerate() {
            for (second, other) in &lists[index + 1..] {
                let both = Mutation::GrowAll(vec![one.clone(), other.clone()]);
                cases.push(case(example, &format!("{first} times {second}"), both));
            }
        }
    }
    cases.shuffle(&mut StdRng::seed_from_u64(seed));
    cases
}

pub(crate) fn of(kinds: &[&str], seed: u64) -> Vec<Case> {
    let mut random = StdRng::seed_from_u64(seed);
    let (mut cases, mut all_fields) = (Vec::new(), Vec::new());
    for example in examples_of(kinds) {
        let fields: Vec<_> = fields::of(example).into_iter().map(Rc::new).collect();
        cases.extend(of_example(example, &fields, &mut random));
        all_fields.extend(fields.into_iter().map(|field| (example, field)));
    }
    // Several examples of a kind reach the same field; one that has it is the most likely to stay valid.
    all_fields.sort_by_key(|(_, field)| field.absent.len());
    let mut seen = HashSet::new();
    for (example, field) in all_fields {
        let path: Vec<_> = field.pointer.split('/').filter(|part| part.parse::<usize>().is_err()).collect();
        if seen.insert((&example.resource.group, &example.resource.kind, path.join("/"), field.class)) {
            cases.extend(of_field(example, &field));
        }
    }
    cases.shuffle(&mut random);
    cases
}

fn case(example: &'static Example, what: &str, mutation: Mutation) -> Case {
    let name = example.object["metadata"]["name"].as_str().unwrap_or_default();
    Case { name: format!("{} {name}: {what}", example.resource.kind), example, mutation }
}

fn of_example(example: &'static Example, fields: &[Rc<Field>], random: &mut StdRng) -> Vec<Case> {
    let mut cases = vec![case(example, "unchanged", Mutation::Set(Vec::new()))];
    let present = || fields.iter().filter(|field| field.absent.is_empty());
    for root in ["", "/spec"] {
        let grows = |field: &&Rc<Field>| matches!(field.class, Class::List(0) | Class::Map);
        let lists = present().filter(grows).filter(|field| field.pointer.starts_with(root));
        cases.push(case(
            example,
            &format!("all lists in {root}/"),
            Mutation::GrowAll(lists.cloned().collect()),
        ));
    }
    let is_numeric =
        |class| matches!(class, Class::Number | Class::IntOrString | Class::Quantity | Class::Time);
    let numbers: Vec<_> = present()
        .filter(|field| is_numeric(field.class) && !field.pointer.starts_with("/metadata"))
        .collect();
    for _ in 0..if numbers.len() > 1 { COMBINATIONS } else { 0 } {
        let count = random.random_range(2..=3);
        let (mut names, mut changes) = (Vec::new(), Vec::new());
        for &field in numbers.sample(random, count).collect::<Vec<_>>() {
            let (name, value) =
                values::of(field.class).choose(random).expect("every class has values").clone();
            names.push(format!("{} = {name}", field.pointer));
            changes.push((field.clone(), value));
        }
        cases.push(case(example, &names.join(", "), Mutation::Set(changes)));
    }
    cases
}

fn of_field(example: &'static Example, field: &Rc<Field>) -> Vec<Case> {
    let pointer = &field.pointer;
    let set = |(name, value)| {
        case(example, &format!("{pointer} = {name}"), Mutation::Set(vec![(field.clone(), value)]))
    };
    let mut cases: Vec<_> = values::of(field.class).into_iter().map(set).collect();
    let mut grow = |what: String, growth| {
        cases.push(case(example, &format!("{pointer} grows {what}"), Mutation::Grow(field.clone(), growth)));
    };
    match field.class {
        Class::List(index) => {
            grow(format!("by item {index}"), None);
            let item = example.object.pointer(&format!("{pointer}/{index}")).unwrap_or(&Value::Null);
            let has_references = item["name"].is_string() && item["value"].is_string();
            let others = [(Variation::Duplicates, true), (Variation::Empty, item.is_object())];
            for (variation, applies) in others.into_iter().chain([(Variation::References, has_references)]) {
                if applies && index == 0 {
                    grow(format!("by {variation:?}"), Some(Growth::Items(variation)));
                }
            }
        }
        Class::Map => grow("by keys".to_owned(), None),
        Class::Text => {
            let texts =
                &values::LONG_TEXTS[..if field.absent.is_empty() { values::LONG_TEXTS.len() } else { 2 }];
            texts.iter().for_each(|text| grow(format!("as {}", text.concat()), Some(Growth::Text(*text))));
        }
        _ => {}
    }
    cases
}

impl Case {
    /// The bodies as they are generated, valid or not.
    pub(crate) fn bodies(&self) -> Option<Bodies> {
        match &self.mutation {
            Mutation::Set(changes) => {
                let mut object = self.example.object.clone();
                for (field, value) in changes {
                    field.add_to(&mut object);
                    object.pointer_mut(&field.pointer)?.clone_from(value);
                }
                Some(Bodies::One(object))
            }
            Mutation::Grow(field, growth) => {
                let growth = growth.or_else(|| self.valid_growth(field, 3));
                Some(self.at_two_sizes(&[(field, growth.unwrap_or(Growth::Items(Variation::Deep)))]))
            }
            Mutation::GrowAll(fields) => Some(self.at_two_sizes(&self.valid_growths(fields, PROBE_SIZE)?)),
        }
    }

    /// The objects as they are stored, if the case has valid ones.
    pub(crate) fn objects(&self) -> Option<Bodies> {
        match &self.mutation {
            Mutation::Set(_) => self.stored(self.bodies()?),
            Mutation::Grow(field, growth) => {
                let growths = [(&**field, growth.or_else(|| self.valid_growth(field, 3))?)];
                self.validate(&self.grown(&growths, 3))?;
                let limited =
                    || LIMITED_SIZES.iter().find_map(|&size| self.validate(&self.grown(&growths, size)));
                self.stored(self.at_two_sizes(&growths)).or_else(|| limited().map(Bodies::One))
            }
            Mutation::GrowAll(fields) => [PROBE_SIZE, MAX_SIZE]
                .into_iter()
                .find_map(|size| self.stored(self.at_two_sizes(&self.valid_growths(fields, size)?))),
        }
    }

    /// Stored objects whose lists may each be this long, whether or not the API server accepts them together.
    pub(crate) fn products(&self) -> Option<Bodies> {
        let Mutation::GrowAll(fields) = &self.mutation else { return None };
        let (growths, stored) =
            (self.valid_growths(fields, PRODUCT_SIZES[1])?, self.validate(&self.example.object)?);
        Some(Bodies::Two(PRODUCT_SIZES.map(|size| {
            let mut object = stored.clone();
            growths.iter().for_each(|(field, growth)| growth.apply(field, size, &mut object));
            object
        })))
    }

    /// For a list or map of distinct items, valid objects with up to ten times as many as [`Case::objects`] has.
    pub(crate) fn far_objects(&self) -> Option<[Value; 2]> {
        let Mutation::Grow(field, None) = &self.mutation else { return None };
        let growths = [(&**field, self.valid_growth(field, 3)?)];
        let size = (FAR_BYTES / self.item_bytes(&growths)).min(FAR_SIZE) / 10;
        Some([self.validate(&self.grown(&growths, size))?, self.validate(&self.grown(&growths, 10 * size))?])
    }

    fn validate(&self, body: &Value) -> Option<Value> {
        examples::validate(&self.example.resource, body.to_string().as_bytes()).ok()
    }

    fn stored(&self, bodies: Bodies) -> Option<Bodies> {
        match bodies {
            Bodies::One(body) => self.validate(&body).map(Bodies::One),
            Bodies::Two([small, large]) => {
                let small = self.validate(&small)?;
                Some(Bodies::Two([small, self.validate(&large)?]))
            }
        }
    }

    fn valid_growth(&self, field: &Field, size: usize) -> Option<Growth> {
        let growths =
            [Variation::Deep, Variation::Shallow, Variation::KeepNames, Variation::Type].map(Growth::Items);
        let is_valid = |growth, size| self.validate(&self.grown(&[(field, growth)], size)).is_some();
        growths
            .into_iter()
            .find(|&growth| is_valid(growth, 3))
            .filter(|&growth| size == 3 || is_valid(growth, size))
    }

    /// Returns the fields that can each grow to `size`, if there are several.
    fn valid_growths<'a>(&self, fields: &'a [Rc<Field>], size: usize) -> Option<Vec<(&'a Field, Growth)>> {
        let growths: Vec<_> =
            fields.iter().filter_map(|field| Some((&**field, self.valid_growth(field, size)?))).collect();
        (growths.len() > 1).then_some(growths)
    }

    /// Grows the example. A list precedes its nested lists, so only the first item's grow and the size stays linear.
    fn grown(&self, growths: &[(&Field, Growth)], size: usize) -> Value {
        let mut object = self.example.object.clone();
        growths.iter().for_each(|(field, growth)| growth.apply(field, size, &mut object));
        object
    }

    fn at_two_sizes(&self, growths: &[(&Field, Growth)]) -> Bodies {
        let small = (TARGET_BYTES / self.item_bytes(growths)).clamp(MIN_SIZE, MAX_SIZE) / 10;
        Bodies::Two([small, 10 * small].map(|size| self.grown(growths, size)))
    }

    fn item_bytes(&self, growths: &[(&Field, Growth)]) -> usize {
        let [one, two] = [1, 2].map(|size| self.grown(growths, size).to_string().len());
        two.saturating_sub(one).max(1)
    }
}
