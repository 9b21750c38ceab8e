//! Uses each control of a group, prints its directory, and waits to be killed.

use std::net::TcpStream;
use std::time::Duration;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let broker = trireme_testkit::start(trireme_testkit::Options::group_of_three().topic("Orders").group("billing"))?;
    broker.advance_clock(Duration::from_secs(30 * 60))?;
    broker.kill_leader()?;
    TcpStream::connect(broker.namesrv_addr())?;
    println!("{}", broker.directory().display());
    std::thread::sleep(Duration::from_secs(600));
    Ok(())
}
