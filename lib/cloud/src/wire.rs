//! Between this crate's types and the messages of the two protocols.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, NodeAddress};
use proto::cloud::instance_response::Found;
use proto::{cloud as infrastructure, node_groups as groups};

use crate::error::{Error, Result};
use crate::instances::{Instance, Lookup};
use crate::node_groups::{Group, Member, NodeRef, Options, State};
use crate::routes::Route;

/// The protocol's class of errors other than a lack of resources.
const OTHER_ERROR: i32 = 99;

pub(crate) fn read_size(size: i32) -> Result<usize> {
    usize::try_from(size).map_err(|_| Error::Protocol(format!("the size {size} is negative")))
}

pub(crate) fn write_size(size: usize) -> i32 {
    i32::try_from(size).unwrap_or(i32::MAX)
}

pub(crate) fn read_group(group: groups::NodeGroup) -> Result<Group> {
    Ok(Group { min: read_size(group.min_size)?, max: read_size(group.max_size)?, id: group.id })
}

pub(crate) fn write_group(group: Group) -> groups::NodeGroup {
    groups::NodeGroup { id: group.id, min_size: write_size(group.min), max_size: write_size(group.max) }
}

pub(crate) fn read_node(node: groups::Node) -> NodeRef {
    let groups::Node { provider_id, name, labels, annotations } = node;
    let (labels, annotations) = (labels.into_iter().collect(), annotations.into_iter().collect());
    NodeRef { provider_id, name, labels, annotations }
}

pub(crate) fn write_node(node: &NodeRef) -> groups::Node {
    let NodeRef { provider_id, name, labels, annotations } = node.clone();
    let (labels, annotations) = (labels.into_iter().collect(), annotations.into_iter().collect());
    groups::Node { provider_id, name, labels, annotations }
}

pub(crate) fn read_member(instance: groups::Instance) -> Member {
    let status = instance.status.unwrap_or_default();
    let state = match (status.state(), status.error.filter(|error| !error.code.is_empty())) {
        (groups::InstanceState::Creating, Some(error)) => {
            State::Failed(format!("{}: {}", error.code, error.message))
        }
        (groups::InstanceState::Creating, None) => State::Creating,
        (groups::InstanceState::Deleting, _) => State::Deleting,
        (groups::InstanceState::Running | groups::InstanceState::Unspecified, _) => State::Running,
    };
    Member { provider_id: instance.id, state }
}

pub(crate) fn write_member(member: Member) -> groups::Instance {
    let (state, error) = match member.state {
        State::Creating => (groups::InstanceState::Creating, None),
        State::Failed(message) => {
            let error =
                groups::InstanceError { code: "CreateFailed".to_owned(), message, class: OTHER_ERROR };
            (groups::InstanceState::Creating, Some(error))
        }
        State::Running => (groups::InstanceState::Running, None),
        State::Deleting => (groups::InstanceState::Deleting, None),
    };
    let status = groups::InstanceStatus { state: state.into(), error };
    groups::Instance { id: member.provider_id, status: Some(status) }
}

pub(crate) fn read_template(response: &groups::TemplateResponse) -> Result<Option<Node>> {
    let Some(raw) = [&response.node_bytes, &response.node_info].into_iter().find(|raw| !raw.is_empty())
    else {
        return Ok(None);
    };
    let invalid = |why: String| Error::Protocol(format!("the template is not a Node: {why}"));
    let schema = api::schema::builtin("", "v1", "Node").expect("Node is built in");
    let node = api::protobuf::decode(raw, &schema).map_err(|error| invalid(error.to_string()))?;
    serde_json::from_value(node).map(Some).map_err(|error| invalid(error.to_string()))
}

pub(crate) fn write_template(node: &Node) -> groups::TemplateResponse {
    let schema = api::schema::builtin("", "v1", "Node").expect("Node is built in");
    let node = serde_json::to_value(node).expect("API types have string keys only");
    let encoded = api::protobuf::encode(&node, &schema);
    let raw = api::protobuf::open(&encoded).expect("it was just encoded").raw.to_vec();
    groups::TemplateResponse { node_info: raw.clone().into(), node_bytes: raw.into() }
}

/// A duration that is in neither form keeps its default.
pub(crate) fn read_options(options: &groups::Options, defaults: Options) -> Result<Options> {
    if options.zero_or_max_node_scaling {
        return Err(Error::Failed("the option zeroOrMaxNodeScaling is not supported".to_owned()));
    }
    let time = |current: Option<groups::Duration>, older: Option<groups::Nanoseconds>, default| {
        let current = current.map(|it| i128::from(it.seconds) * 1_000_000_000 + i128::from(it.nanos));
        let Some(nanoseconds) = current.or(older.map(|it| it.duration.into())) else { return Ok(default) };
        let invalid = |_| Error::Protocol(format!("{nanoseconds} ns is not a valid duration"));
        u64::try_from(nanoseconds).map(Duration::from_nanos).map_err(invalid)
    };
    let it = options;
    Ok(Options {
        utilization_threshold: it.scale_down_utilization_threshold,
        gpu_utilization_threshold: it.scale_down_gpu_utilization_threshold,
        unneeded_time: time(
            it.scale_down_unneeded_duration,
            it.scale_down_unneeded_time,
            defaults.unneeded_time,
        )?,
        unready_time: time(
            it.scale_down_unready_duration,
            it.scale_down_unready_time,
            defaults.unready_time,
        )?,
        // Zero would have every new machine deleted at once.
        provision_time: Some(time(
            it.max_node_provision_duration,
            it.max_node_provision_time,
            Duration::ZERO,
        )?)
        .filter(|time| !time.is_zero())
        .unwrap_or(defaults.provision_time),
        ignores_daemon_sets: it.ignore_daemon_sets_utilization,
    })
}

pub(crate) fn write_options(options: Options) -> groups::Options {
    let nanoseconds = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    let older = |time| Some(groups::Nanoseconds { duration: nanoseconds(time) });
    let current = |time: Duration| {
        let nanos = i32::try_from(time.subsec_nanos()).unwrap_or_default();
        Some(groups::Duration { seconds: nanoseconds(time) / 1_000_000_000, nanos })
    };
    groups::Options {
        scale_down_utilization_threshold: options.utilization_threshold,
        scale_down_gpu_utilization_threshold: options.gpu_utilization_threshold,
        scale_down_unneeded_time: older(options.unneeded_time),
        scale_down_unready_time: older(options.unready_time),
        max_node_provision_time: older(options.provision_time),
        zero_or_max_node_scaling: false,
        ignore_daemon_sets_utilization: options.ignores_daemon_sets,
        scale_down_unneeded_duration: current(options.unneeded_time),
        scale_down_unready_duration: current(options.unready_time),
        max_node_provision_duration: current(options.provision_time),
    }
}

pub(crate) fn read_lookup(response: infrastructure::InstanceResponse) -> Result<Lookup> {
    match response.found {
        None => Err(Error::Protocol("the instance lookup has no result".to_owned())),
        Some(Found::Gone(_)) => Ok(Lookup::Gone),
        Some(Found::Foreign(_)) => Ok(Lookup::Foreign),
        Some(Found::Instance(instance)) => {
            let infrastructure::Instance {
                provider_id,
                addresses,
                instance_type,
                region,
                zone,
                is_shut_down,
            } = instance;
            let addresses =
                addresses.into_iter().map(|one| NodeAddress { type_: one.r#type, address: one.address });
            let addresses = addresses.collect();
            Ok(Lookup::Found(Instance { provider_id, addresses, instance_type, region, zone, is_shut_down }))
        }
    }
}

pub(crate) fn write_lookup(lookup: Lookup) -> infrastructure::InstanceResponse {
    let found = match lookup {
        Lookup::Gone => Found::Gone(infrastructure::Empty {}),
        Lookup::Foreign => Found::Foreign(infrastructure::Empty {}),
        Lookup::Found(Instance { provider_id, addresses, instance_type, region, zone, is_shut_down }) => {
            let address =
                |one: NodeAddress| infrastructure::Address { r#type: one.type_, address: one.address };
            let addresses = addresses.into_iter().map(address).collect();
            Found::Instance(infrastructure::Instance {
                provider_id,
                addresses,
                instance_type,
                region,
                zone,
                is_shut_down,
            })
        }
    };
    infrastructure::InstanceResponse { found: Some(found) }
}

pub(crate) fn read_route(route: infrastructure::Route) -> Result<Route> {
    let invalid = |_| Error::Protocol(format!("the destination {:?} is not a CIDR", route.destination));
    let destination = route.destination.parse().map_err(invalid)?;
    Ok(Route { node_name: route.node_name, destination })
}

pub(crate) fn write_route(route: &Route) -> infrastructure::Route {
    infrastructure::Route { node_name: route.node_name.clone(), destination: route.destination.to_string() }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// A length-delimited field. The tests' numbers are those of upstream's .proto files.
    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        [&[number << 3 | 2, u8::try_from(content.len()).unwrap()][..], content].concat()
    }

    #[test]
    fn a_template_is_read_from_the_current_field_and_from_the_older_one() {
        let cpu = [field(1, b"cpu"), field(2, &field(1, b"4"))].concat();
        let node = [field(1, &field(1, b"t")), field(3, &field(2, &cpu))].concat();
        let read = |bytes: &[u8]| read_template(&groups::TemplateResponse::decode(bytes).unwrap());
        for number in [1, 2] {
            let node = read(&field(number, &node)).unwrap().unwrap();
            assert_eq!(read_template(&write_template(&node)).unwrap().unwrap().metadata.name.unwrap(), "t");
            assert_eq!(node.status.unwrap().allocatable.unwrap()["cpu"].0, "4");
        }
        assert!(read(&[]).unwrap().is_none());
        assert!(read(&field(2, b"\x0a\x7f")).is_err());
    }

    #[test]
    fn durations_are_read_in_both_forms() {
        let defaults = Options { unneeded_time: Duration::from_secs(600), ..Options::default() };
        let read = |bytes: &[u8]| read_options(&groups::Options::decode(bytes).unwrap(), defaults);
        for (bytes, expected) in [
            (field(8, &[0x08, 90]), Duration::from_secs(90)),
            (field(3, &[0x08, 90]), Duration::from_nanos(90)),
            (Vec::new(), Duration::from_secs(600)),
        ] {
            assert_eq!(read(&bytes).unwrap().unneeded_time, expected);
        }
        assert!(read(&[6 << 3, 1]).unwrap_err().to_string().contains("zeroOrMaxNodeScaling"));
    }

    #[test]
    fn only_an_error_during_creation_fails_a_machine() {
        let error = field(2, &[field(1, b"QUOTA"), field(2, b"none left")].concat());
        for (status, expected) in [
            (vec![], State::Running),
            (vec![0x08, 2], State::Creating),
            ([&[0x08, 2][..], &field(2, &[])].concat(), State::Creating),
            ([&[0x08, 2][..], &error].concat(), State::Failed("QUOTA: none left".to_owned())),
            ([&[0x08, 1][..], &error].concat(), State::Running),
            (vec![0x08, 3], State::Deleting),
        ] {
            assert_eq!(read_member(groups::Instance::decode(&*field(2, &status)).unwrap()).state, expected);
        }
    }

    #[test]
    fn an_empty_response_does_not_mean_that_a_machine_is_gone() {
        assert!(read_lookup(infrastructure::InstanceResponse::default()).is_err());
    }
}
