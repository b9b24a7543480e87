//! `wladm lab list`.

use std::path::Path;

use anyhow::Result;
use wladm_host::text::comma_separated;

use crate::machine;
use crate::state::Lab;

/// Prints a line for each lab, and a warning for each that cannot be read.
pub(crate) fn run(state_directory: &Path) -> Result<()> {
    let mut rows = vec![["NAME", "STATE", "NODES", "SUBNET", "REGISTRY", "PORTS"].map(str::to_owned)];
    for lab in Lab::all(state_directory)? {
        match lab {
            Ok(lab) => rows.push(row(&lab)),
            Err(error) => eprintln!("warning: {error:#}"),
        }
    }
    let width = rows.iter().map(|row| row[0].len()).max().unwrap_or_default();
    let subnet_width = rows.iter().map(|row| row[3].len()).fold(16, usize::max);
    for [name, state, nodes, subnet, registry, ports] in rows {
        println!("{name:width$}  {state:7}  {nodes:5}  {subnet:subnet_width$}  {registry:15}  {ports}");
    }
    Ok(())
}

fn row(lab: &Lab) -> [String; 6] {
    let running = lab.machines.iter().filter(|one| machine::init_of(lab, &one.name).is_some()).count();
    let ports = comma_separated(
        lab.ports
            .iter()
            .map(|port| format!("{}->{}{}", port.listen, port.target_port, port.protocol.suffix())),
    );
    [
        lab.name.clone(),
        if running == 0 { "stopped" } else { "running" }.to_owned(),
        format!("{running}/{}", lab.machines.len()),
        comma_separated(lab.ip_families.all().map(|family| family.subnet(lab.subnet))),
        lab.registry.map_or_else(|| "-".to_owned(), |address| format!("localhost:{}", address.port())),
        if ports.is_empty() { "-".to_owned() } else { ports },
    ]
}
