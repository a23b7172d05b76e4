//! Runs a broker on a free loopback port until Enter is pressed: `cargo run --example embedded`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let broker = mast::Broker::start()?;
    println!("Try: mast sub -h 127.0.0.1 -p {} -t '#'", broker.addr().port());
    println!("Press Enter to stop.");
    std::io::stdin().read_line(&mut String::new())?;
    Ok(broker.stop()?)
}
