//! The workload: Redis on a local volume, reached through a NodePort of another host.

use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use windlass_tests::lab::{binary, eventually, expect};

use crate::site::Site;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/example");
const PORT: u16 = 30379;
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// Starts Redis, which only `host` can take.
pub(crate) fn deploy(site: &Site, host: &str) -> Result<()> {
    let (lab, image) = (site.lab(), site.path("redis.tar"));
    let built =
        Command::new(format!("{EXAMPLE}/redis/build")).arg(&image).env("WLADM", binary("wladm")).status()?;
    ensure!(built.success(), "cannot build the image");
    load_image(site, host)?;
    lab.kubectl(&format!("apply -f {EXAMPLE}/redis.yaml"))?;
    let spec =
        format!("{{type: NodePort, selector: {{app: redis}}, ports: [{{port: 6379, nodePort: {PORT}}}]}}");
    lab.apply(
        "default",
        &format!("{{apiVersion: v1, kind: Service, metadata: {{name: outside}}, spec: {spec}}}"),
    )?;
    eventually("Redis", || request(site.address("cp1"), &["set", "writes", "0"])).map(drop)
}

/// Loads the image that [`deploy`] has built.
pub(crate) fn load_image(site: &Site, host: &str) -> Result<()> {
    site.lab().wladm_on(host, &format!("image load {}", site.path("redis.tar"))).map(drop)
}

/// The number of writes that Redis has.
pub(crate) fn writes(site: &Site) -> Result<u64> {
    Ok(request(site.address("cp1"), &["get", "writes"])?.parse()?)
}

/// Writes, each time on a new connection, for as long as `event` runs. Fails if any write fails or is lost.
/// Returns the output of `event`.
pub(crate) fn write_during(site: &Site, event: impl FnOnce() -> Result<String> + Send) -> Result<String> {
    let (address, mut count) = (site.address("cp1"), writes(site)?);
    std::thread::scope(|scope| {
        let event = scope.spawn(event);
        while !event.is_finished() {
            count += 1;
            expect(&request(address, &["incr", "writes"])?, &count.to_string())?;
            std::thread::sleep(WRITE_INTERVAL);
        }
        let output = event.join().expect("the event does not panic")?;
        println!("{output}\nRedis has {count} writes");
        Ok(output)
    })
}

fn request(address: IpAddr, words: &[&str]) -> Result<String> {
    request_at((address, PORT).into(), words)
}

pub(crate) fn request_at(address: SocketAddr, words: &[&str]) -> Result<String> {
    let mut command = Command::new("redis-cli");
    command.env("REDISCLI_AUTH", "an-example-not-a-secret");
    command.args(["-e", "-h", &address.ip().to_string(), "-p", &address.port().to_string()]);
    let output = command.args(words).output()?;
    ensure!(output.status.success(), "{words:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
