//! Computes the configuration of each development node from the arguments of `rollcall dev`.

use std::{
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use rollcall_config::{ConfigSources, EffectiveConfig, ValueOrigin, key_from_env_var};

use super::error::DevError;

/// Arguments of `rollcall dev`.
#[derive(Debug, Args)]
pub struct DevOptions {
    /// The number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=15))]
    nodes: u16,
    /// The MQTT port of node-0. node-1 gets the next port, and so on
    #[arg(long, default_value_t = 1883)]
    mqtt_port: u16,
    /// The HTTP port of node-0
    #[arg(long, default_value_t = 8080)]
    http_port: u16,
    /// The node-to-node port of node-0
    #[arg(long, default_value_t = 7400)]
    rpc_port: u16,
    /// The directory for the data of all nodes. Each node has its own subdirectory
    #[arg(long, default_value = "./rollcall-dev", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Set a configuration key on every node. Can be repeated. In bind addresses, each further node gets the next port
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Restart nodes that have exited
    #[arg(long)]
    pub respawn: bool,
    /// Add a simulated fleet of about 300 clients, with two days of history, presence groups, a shared subscription and a sink
    #[arg(long)]
    pub demo: bool,
}

impl DevOptions {
    /// Returns the file from which the nodes of a demo take their first presence history.
    pub(super) fn simulated_history_path(&self) -> PathBuf {
        self.data_dir.join("simulated-history")
    }
}

/// The arguments, environment and addresses of one node's process.
pub(super) struct NodePlan {
    pub name: String,
    pub program: PathBuf,
    /// The `--set` arguments as `key=value`, without secrets.
    pub set: Vec<String>,
    /// Secrets, as environment variables and values: arguments would be visible in a process list.
    pub secrets: Vec<(String, String)>,
    pub mqtt: Vec<SocketAddr>,
    /// The address of the listener `tcp`, which every node has.
    pub default_mqtt: SocketAddr,
    pub http: SocketAddr,
    /// The value of `http.token`.
    pub admin_token: Option<String>,
    pub device_http: Option<SocketAddr>,
    pub rpc: SocketAddr,
    pub log: PathBuf,
    pub drain_timeout: Duration,
}

/// Keys that `--set` must not change. They either differ between the nodes, or would enable HTTPS, while readiness is
/// polled over plain HTTP.
const RESERVED_KEYS: [&str; 7] = [
    "node.name",
    "node.data_dir",
    "node.advertise_mqtt",
    "cluster.peers",
    "cluster.rpc_advertise",
    "http.tls.cert",
    "http.tls.key",
];

/// The settings of each listener that are on in a development cluster. Their default is off only because they change the
/// meaning of topics that an existing cluster may use.
const ENABLED_LISTENER_SETTINGS: [&str; 2] = ["delayed_publishing", "queue_subscriptions"];

/// Returns a plan for each node, after validating its configuration.
pub(super) fn plan_cluster(options: &DevOptions) -> Result<Vec<NodePlan>, DevError> {
    for (flag, first) in
        [("--mqtt-port", options.mqtt_port), ("--http-port", options.http_port), ("--rpc-port", options.rpc_port)]
    {
        if first.checked_add(options.nodes).is_none() {
            return Err(DevError::PortRangeOverflow { flag, first, nodes: options.nodes });
        }
    }
    for assignment in &options.set {
        let key = assignment.split('=').next().unwrap_or_default().trim();
        if RESERVED_KEYS.contains(&key) {
            return Err(DevError::ReservedKey { key: key.to_owned() });
        }
    }
    let program = std::env::current_exe().map_err(DevError::CurrentExe)?;
    let sources = ConfigSources::from_process(None, Vec::new());
    (0..options.nodes).map(|index| plan_node(options, &program, &sources, index)).collect()
}

fn plan_node(
    options: &DevOptions,
    program: &Path,
    inherited: &ConfigSources,
    index: u16,
) -> Result<NodePlan, DevError> {
    let name = format!("node-{index}");
    let mut assignments: Vec<String> = inherited_binds(inherited).map(|bind| offset_bind_port(&bind, index)).collect();
    assignments.extend(generated_assignments(options, &name, index));
    assignments.extend(options.set.iter().map(|assignment| offset_bind_port(assignment, index)));
    let sources = ConfigSources { set: assignments.clone(), ..inherited.clone() };
    let effective =
        EffectiveConfig::load(&sources).map_err(|errors| DevError::Config { node: name.clone(), errors })?;
    assignments.extend(listener_defaults(&effective));
    let (secrets, set): (Vec<String>, Vec<String>) = assignments.into_iter().partition(|assignment| {
        let key = assignment.split('=').next().unwrap_or_default().trim();
        effective.settings.get(key).is_some_and(|setting| setting.is_secret())
    });
    let config = effective.config;
    Ok(NodePlan {
        program: program.to_owned(),
        set,
        secrets: secrets.iter().filter_map(|assignment| to_env_var(assignment)).collect(),
        mqtt: config.listeners.values().map(|listener| listener.bind).collect(),
        default_mqtt: config.listeners["tcp"].bind,
        http: config.http.bind,
        admin_token: config.http.token.as_deref().map(str::to_owned),
        device_http: config.device_http.bind,
        rpc: config.cluster.rpc_bind,
        log: options.data_dir.join(format!("{name}.log")),
        drain_timeout: config.drain.timeout,
        name,
    })
}

/// Returns the `key=value` assignments that give a node its own name, directory and ports, and its peers.
fn generated_assignments(options: &DevOptions, name: &str, index: u16) -> Vec<String> {
    let port = |first: u16| first + index;
    let mut set = vec![
        format!("node.name={name}"),
        format!("node.data_dir={}", options.data_dir.join(name).display()),
        format!("listeners.tcp.bind=127.0.0.1:{}", port(options.mqtt_port)),
        format!("http.bind=127.0.0.1:{}", port(options.http_port)),
        format!("cluster.rpc_bind=127.0.0.1:{}", port(options.rpc_port)),
    ];
    if options.demo {
        set.push(format!("presence.simulated_history={}", options.simulated_history_path().display()));
    }
    if options.nodes > 1 {
        let peers: Vec<String> = (0..options.nodes).map(|i| format!("127.0.0.1:{}", options.rpc_port + i)).collect();
        set.push(format!("cluster.peers={}", peers.join(",")));
    }
    set
}

/// Returns the assignments that turn on [`ENABLED_LISTENER_SETTINGS`], except for those that the user has set.
fn listener_defaults(effective: &EffectiveConfig) -> Vec<String> {
    let keys_of = |listener| ENABLED_LISTENER_SETTINGS.map(|setting| format!("listeners.{listener}.{setting}"));
    let has_default = |key: &String| {
        effective.settings.get(key).is_some_and(|setting| matches!(setting.origin, ValueOrigin::Default))
    };
    effective.config.listeners.keys().flat_map(keys_of).filter(has_default).map(|key| format!("{key}=true")).collect()
}

/// Returns the bind addresses set in the environment, which would otherwise be the same on all nodes.
fn inherited_binds(sources: &ConfigSources) -> impl Iterator<Item = String> {
    let keys = sources.env.iter().filter_map(|(variable, value)| Some((key_from_env_var(variable)?, value)));
    keys.filter(|(key, _)| key.ends_with(".bind")).map(|(key, value)| format!("{key}={value}"))
}

/// Adds `index` to the port if `assignment` sets a bind address. The given address is that of node-0.
fn offset_bind_port(assignment: &str, index: u16) -> String {
    let Some((key, value)) = assignment.split_once('=') else { return assignment.to_owned() };
    let bind = if key.trim().ends_with(".bind") { value.parse::<SocketAddr>().ok() } else { None };
    match bind.and_then(|bind| Some(SocketAddr::new(bind.ip(), bind.port().checked_add(index)?))) {
        Some(bind) => format!("{key}={bind}"),
        None => assignment.to_owned(),
    }
}

/// Converts a `key=value` assignment to the name and value of the environment variable that sets the same key.
fn to_env_var(assignment: &str) -> Option<(String, String)> {
    let (key, value) = assignment.split_once('=')?;
    Some((format!("ROLLCALL__{}", key.trim().replace('.', "__").to_uppercase()), value.to_owned()))
}

/// Checks that all ports are free, before the first node is started.
pub(super) fn check_ports(plans: &[NodePlan]) -> Result<(), DevError> {
    for plan in plans {
        let mqtt = plan.mqtt.iter().map(|bind| (*bind, "--mqtt-port (or --set listeners.NAME.bind)"));
        let others = [(plan.http, "--http-port"), (plan.rpc, "--rpc-port")];
        let devices = plan.device_http.map(|bind| (bind, "--set device_http.bind"));
        for (address, remedy) in mqtt.chain(others).chain(devices) {
            TcpListener::bind(address).map_err(|cause| DevError::Bind {
                node: plan.name.clone(),
                address,
                cause,
                remedy: remedy.to_owned(),
            })?;
        }
    }
    Ok(())
}

impl NodePlan {
    /// Returns the shell command that starts this node by hand, with `…` in place of secrets.
    pub fn command_line(&self) -> String {
        let mut words: Vec<String> = self.secrets.iter().map(|(name, _)| format!("{name}=…")).collect();
        words.push(shell_quote(&self.program.display().to_string()));
        words.push("serve".to_owned());
        for assignment in &self.set {
            words.push("--set".to_owned());
            words.push(shell_quote(assignment));
        }
        words.join(" ")
    }
}

/// Quotes a word for a POSIX shell.
fn shell_quote(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "._-=:/,+@%".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dev_options_with(set: &[&str]) -> DevOptions {
        DevOptions {
            nodes: 3,
            mqtt_port: 1883,
            http_port: 8080,
            rpc_port: 7400,
            data_dir: "data dir".into(),
            set: set.iter().map(ToString::to_string).collect(),
            respawn: false,
            demo: false,
        }
    }

    #[test]
    fn each_node_has_its_own_name_ports_and_directory() {
        let plans =
            plan_cluster(&dev_options_with(&["limits.max_connections=100", "listeners.tcp.max_qos=1"])).ok().unwrap();
        assert_eq!(plans.len(), 3);
        assert_eq!(plans[2].name, "node-2");
        assert_eq!(plans[2].mqtt, ["127.0.0.1:1885".parse().unwrap()]);
        assert_eq!(plans[2].http.port(), 8082);
        assert_eq!(plans[2].rpc.port(), 7402);
        let line = plans[1].command_line();
        for part in [
            " serve --set node.name=node-1 --set 'node.data_dir=data dir/node-1' ",
            " --set cluster.peers=127.0.0.1:7400,127.0.0.1:7401,127.0.0.1:7402 ",
            " --set limits.max_connections=100 ",
        ] {
            assert!(line.contains(part), "{line}");
        }
    }

    #[test]
    fn extra_listener_gets_its_own_port_on_each_node() {
        let plans = plan_cluster(&dev_options_with(&["listeners.plant.bind=127.0.0.1:2883"])).ok().unwrap();
        assert_eq!(plans[2].mqtt, ["127.0.0.1:2885".parse().unwrap(), "127.0.0.1:1885".parse().unwrap()]);
    }

    #[test]
    fn listener_from_environment_gets_its_own_port_on_each_node() {
        let env = [("ROLLCALL__LISTENERS__PLANT__BIND".to_owned(), "127.0.0.1:2883".to_owned())].into();
        let inherited = ConfigSources { env, ..ConfigSources::default() };
        let plan = plan_node(&dev_options_with(&[]), Path::new("rollcall"), &inherited, 2).ok().unwrap();
        assert_eq!(plan.mqtt, ["127.0.0.1:2885".parse().unwrap(), "127.0.0.1:1885".parse().unwrap()]);
    }

    #[test]
    fn delayed_and_queue_prefixes_are_on_unless_the_user_sets_them() {
        let env = [("ROLLCALL__LISTENERS__TCP__DELAYED_PUBLISHING".to_owned(), "false".to_owned())].into();
        let inherited = ConfigSources { env, ..ConfigSources::default() };
        let options =
            dev_options_with(&["listeners.plant.bind=127.0.0.1:2883", "listeners.plant.queue_subscriptions=false"]);
        let plan = plan_node(&options, Path::new("rollcall"), &inherited, 0).ok().unwrap();
        let listeners = EffectiveConfig::load(&ConfigSources { set: plan.set, ..inherited }).unwrap().config.listeners;
        let enabled = |name: &str| [listeners[name].delayed_publishing, listeners[name].queue_subscriptions];
        assert_eq!(enabled("tcp"), [false, true]);
        assert_eq!(enabled("plant"), [true, false]);
    }

    #[test]
    fn a_secret_is_neither_in_the_arguments_nor_in_the_printed_line() {
        let plans = plan_cluster(&dev_options_with(&["http.token=s3cret"])).ok().unwrap();
        assert!(!plans[0].set.iter().any(|assignment| assignment.contains("s3cret")));
        assert_eq!(plans[0].secrets, [("ROLLCALL__HTTP__TOKEN".to_owned(), "s3cret".to_owned())]);
        let line = plans[0].command_line();
        assert!(!line.contains("s3cret") && line.starts_with("ROLLCALL__HTTP__TOKEN="), "{line}");
    }

    #[test]
    fn reserved_keys_unknown_keys_and_port_overflow_are_rejected() {
        let error = plan_cluster(&dev_options_with(&["node.name=x"])).err().unwrap().to_string();
        assert!(error.contains("node.name"), "{error}");
        let error = plan_cluster(&dev_options_with(&["cluster.lesae=7s"])).err().unwrap().to_string();
        assert!(error.contains("cluster.lease"), "{error}");
        let near_max_port = DevOptions { mqtt_port: 65_534, ..dev_options_with(&[]) };
        assert!(plan_cluster(&near_max_port).err().unwrap().to_string().contains("--mqtt-port 65534"));
    }

    #[test]
    fn bind_error_names_address_and_flag() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let bind = format!("http.bind={}", taken.local_addr().unwrap());
        let plans = plan_cluster(&DevOptions { nodes: 1, mqtt_port: 0, rpc_port: 0, ..dev_options_with(&[&bind]) })
            .ok()
            .unwrap();
        let error = check_ports(&plans).unwrap_err().to_string();
        assert!(error.contains(&taken.local_addr().unwrap().to_string()), "{error}");
        assert!(error.contains("--http-port"), "{error}");
    }
}
