//! Runs a configured broker with logs, the admin API and a data directory that outlives it, inside a tokio program:
//! `cargo run --example persistent -- DIRECTORY`.

const CONFIG: &str = r#"
[listener.devices]
bind = "127.0.0.1"
port = 1883

[listener.browsers]
kind = "ws"
bind = "127.0.0.1"
port = 0
"#;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Logging and signals belong to the program.
    tracing_subscriber::fmt().init();
    let directory = std::env::args_os().nth(1).ok_or("usage: persistent DIRECTORY")?;
    let builder = mast::Broker::builder().config_toml(CONFIG).data_dir(directory).shards(2).admin_api();

    // Starting and stopping block, for longer if there is much data.
    let broker = match tokio::task::spawn_blocking(|| builder.start()).await? {
        Err(mast::Error::DataDirLocked { path, .. }) => {
            return Err(format!("already running on {}", path.display()).into());
        }
        started => started?,
    };
    println!("MQTT: {}", broker.addr());
    println!("WebSocket: {}", broker.listener_addr("browsers").ok_or("no such listener")?);
    println!("Console: http://{}/", broker.admin_addr().ok_or("no admin API")?);

    tokio::signal::ctrl_c().await?;
    Ok(tokio::task::spawn_blocking(|| broker.stop()).await??)
}
