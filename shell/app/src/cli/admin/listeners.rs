//! `mast listener`: lists, opens, updates and closes listeners.

use super::{Access, Job, escape, show};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_base::user_file;
use mast_base::user_file::pki::Pem;
use mast_config::UsernameFrom;
use mast_config::kind::{self, Kind, Raw};
use mast_config::transport::{MAX_RECORD_SIZE, MIN_RECORD_SIZE};
use serde_json::{Map, Value, json};
use std::path::{Path, PathBuf};

const LISTENERS: &str = "/api/v1/listeners";
/// The TLS keys that `--clear` takes.
const OPTIONAL_KEYS: [&str; 7] = [
    "client_ca",
    "crl",
    "require_client_cert",
    "username_from",
    "alpn",
    "max_record_size",
    "allow_v1_client_certs",
];

#[derive(Debug, Args)]
pub struct ListenerArgs {
    #[command(flatten)]
    pub access: Access,
    #[command(subcommand)]
    pub command: ListenerCommand,
}

#[derive(Debug, Args)]
pub struct TlsFields {
    /// Certificate file, on the broker's machine.
    #[arg(long, requires = "key")]
    cert: Option<String>,
    /// Key file, on the broker's machine.
    #[arg(long, requires = "cert")]
    key: Option<String>,
    /// Read the certificate and key from local files and upload their contents.
    #[arg(long, requires = "cert")]
    send: bool,
    /// CA file for verifying client certificates, on the broker's machine.
    #[arg(long, value_name = "FILE")]
    client_ca: Option<String>,
    /// Revocation lists of those CAs, on the broker's machine.
    #[arg(long, value_name = "FILE")]
    crl: Option<String>,
    /// Refuse clients without a certificate. Default: true if there is a client CA.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    require_client_cert: Option<bool>,
    /// The part of the client certificate that is the user name.
    #[arg(long, value_name = "PART", value_parser = UsernameFrom::WORDS.to_vec())]
    username_from: Option<String>,
    /// Refuse clients that offer application protocols without the listener's among them.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    alpn: Option<bool>,
    /// Largest TLS record sent, from 512B to 16KiB.
    #[arg(long, value_name = "SIZE")]
    max_record_size: Option<String>,
    /// Accept X.509 version 1 client certificates.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    allow_v1_client_certs: Option<bool>,
}

#[derive(Debug, Args)]
pub struct Update {
    /// Listener name.
    name: String,
    #[command(flatten)]
    tls: TlsFields,
    /// Restore the default of a TLS key; may be repeated. Clearing client_ca also clears require_client_cert.
    #[arg(long, value_name = "KEY", value_delimiter = ',', value_parser = OPTIONAL_KEYS)]
    clear: Vec<String>,
    /// Take the settings from a file in the format of `show --json`; `-` is the standard input.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["TlsFields", "clear"])]
    from: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub enum ListenerCommand {
    /// List listeners.
    List,
    /// Show a listener and its TLS settings.
    Show {
        /// Listener name.
        name: String,
    },
    /// Open a listener.
    Create {
        /// Listener name.
        name: String,
        /// IP address; may be repeated.
        #[arg(long, required = true)]
        bind: Vec<String>,
        /// TCP port.
        #[arg(long)]
        port: u16,
        /// Use MQTT over WebSocket.
        #[arg(long)]
        ws: bool,
        /// Tenant for all clients of this listener.
        #[arg(short, long)]
        tenant: Option<String>,
        /// Accept clients without a user name.
        #[arg(long)]
        allow_anonymous: bool,
        #[command(flatten)]
        tls: TlsFields,
    },
    /// Change the given TLS settings of a listener, and keep the others.
    #[command(visible_alias = "set")]
    Update(Update),
    /// Replace a listener's certificate; the same as `update`.
    Certificate(Update),
    /// Close a listener; existing connections stay open.
    Delete {
        /// Listener name.
        name: String,
    },
    /// List authenticators and the listeners that use them.
    Authenticators,
}

fn record_size(text: String) -> Result<u64, Failure> {
    let size = Kind::Size { min: MIN_RECORD_SIZE.into(), max: MAX_RECORD_SIZE.into() };
    match size.parse(&Raw::Untyped(text)) {
        Some(kind::Value::Size(bytes)) => Ok(bytes),
        _ => Err(Failure::usage(format!("invalid --max-record-size: expected {}", size.accepts()))),
    }
}

impl TlsFields {
    /// The API fields of the flags that were given.
    fn body(self) -> Result<Map<String, Value>, Failure> {
        let mut fields = vec![
            ("client_ca", json!(self.client_ca)),
            ("crl", json!(self.crl)),
            ("require_client_cert", json!(self.require_client_cert)),
            ("username_from", json!(self.username_from)),
            ("alpn", json!(self.alpn)),
            ("max_record_size", json!(self.max_record_size.map(record_size).transpose()?)),
            ("allow_v1_client_certs", json!(self.allow_v1_client_certs)),
        ];
        for (as_file, as_text, path) in [("cert", "cert_pem", self.cert), ("key", "key_pem", self.key)] {
            fields.push(match path {
                Some(path) if self.send => {
                    let text = Pem::read(&path).map_err(|e| Failure::new(format!("{path}: {e}")))?;
                    (as_text, json!(text.as_str()))
                }
                path => (as_file, json!(path)),
            });
        }
        let given = fields.into_iter().filter(|(_, value)| !value.is_null());
        Ok(given.map(|(name, value)| (name.to_owned(), value)).collect())
    }
}

fn read_json(file: &Path) -> Result<Value, Failure> {
    let text = user_file::read_text_or_stdin(file);
    let parsed = text.and_then(|text| Ok(serde_json::from_str(&text)?));
    parsed.map_err(|e| Failure::new(format!("{}: {e}", file.display())))
}

impl Update {
    fn body(self) -> Result<Value, Failure> {
        if let Some(file) = &self.from {
            return read_json(file);
        }
        let mut tls = self.tls.body()?;
        for key in &self.clear {
            if tls.insert(key.clone(), Value::Null).is_some_and(|value| !value.is_null()) {
                return Err(Failure::usage(format!("{key} cannot be both set and cleared")));
            }
        }
        if tls.get("client_ca").is_some_and(Value::is_null) {
            tls.entry("require_client_cert").or_insert(Value::Null);
        }
        if tls.is_empty() {
            return Err(Failure::usage(
                "nothing to change: specify --cert and --key, another TLS flag, or --clear",
            ));
        }
        Ok(json!({ "tls": tls }))
    }
}

/// Prints a listener, and its warnings on the standard error.
fn show_listener(job: &Job, mut listener: Value) -> Result<(), Failure> {
    super::report::print_warnings(&listener);
    if !job.json {
        listener["warnings"] = Value::Null;
        if let Some(chain) = listener.pointer_mut("/tls/cert_pem").filter(|chain| chain.is_string()) {
            *chain = json!("uploaded; --json prints it");
        }
    }
    job.show(&listener)
}

pub fn run(args: ListenerArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let at = |name: &str| format!("{LISTENERS}/{}", escape(name));
    match args.command {
        ListenerCommand::List => {
            let columns =
                ["name", "kind", "addresses", "tenant", "allow_anonymous", "authenticators", "owner"];
            let listeners: Vec<Value> = job.all(LISTENERS, u64::MAX)?;
            for listener in &listeners {
                for warning in listener["warnings"].as_array().into_iter().flatten() {
                    eprintln!(
                        "mast: warning: listener {}: {}",
                        show::cell(&listener["name"]),
                        show::cell(warning)
                    );
                }
            }
            job.table(listeners, &columns)
        }
        ListenerCommand::Show { name } => show_listener(&job, job.client.get(&at(&name))?),
        ListenerCommand::Create { name, bind, port, ws, tenant, allow_anonymous, tls } => {
            let tls = Some(tls.body()?).filter(|tls| !tls.is_empty());
            let body = json!({
                "name": name, "kind": if ws { "ws" } else { "mqtt" }, "bind": bind, "port": port,
                "tenant": tenant, "allow_anonymous": allow_anonymous, "tls": tls,
            });
            let listener = job.client.send("POST", LISTENERS, &body)?;
            job.report(format!("created the listener {name}"));
            show_listener(&job, listener)
        }
        ListenerCommand::Update(update) | ListenerCommand::Certificate(update) => {
            let path = at(&update.name);
            let listener = job.client.send("PATCH", &path, &update.body()?)?;
            job.report(format!("updated the listener {} for new connections", show::cell(&listener["name"])));
            show_listener(&job, listener)
        }
        ListenerCommand::Delete { name } => {
            job.remove(&at(&name), format!("deleted the listener {name}; its connections stay open"))
        }
        ListenerCommand::Authenticators => job.items("/api/v1/authenticators", &["name", "on", "listeners"]),
    }
}
