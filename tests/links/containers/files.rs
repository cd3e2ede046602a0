//! Reads the commands and probes of the containers from the Compose file and the Kubernetes manifest.

use std::fs;

use yaml_rust2::{Yaml, YamlLoader};

pub const PACKAGING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/packaging");

/// What one of the files asks for.
pub struct Deployment {
    pub containers: Vec<Container>,
    /// A script that creates `shop.password`, and puts the files that all containers get into `image/`.
    pub setup: String,
}

pub struct Container {
    /// The host names. Clients use the first.
    pub names: Vec<String>,
    pub sentinel_port: i64,
    /// Arguments for `env`: the variables, and then the command. `POD_IP` stands for the container's address.
    pub command: Vec<String>,
    /// Where the persistent volume is mounted.
    pub volume: String,
    /// The probes that get the container killed if they keep failing.
    pub liveness: Vec<Probe>,
    pub readiness: Probe,
}

pub enum Probe {
    /// A command to run in the container.
    Exec(Vec<String>),
    /// A URL to get from outside, without a certificate.
    Get(String),
}

fn read(name: &str) -> String {
    fs::read_to_string(format!("{PACKAGING}/{name}")).unwrap()
}

#[track_caller]
fn text(value: &Yaml) -> String {
    value.as_str().unwrap().to_owned()
}

#[track_caller]
fn texts(list: &Yaml) -> Vec<String> {
    list.as_vec().unwrap().iter().map(text).collect()
}

/// Returns the item of a list that has this name.
fn named<'a>(list: &'a Yaml, name: &Yaml) -> &'a Yaml {
    let mut items = list.as_vec().unwrap().iter();
    items.find(|item| item["name"] == *name).unwrap()
}

pub fn compose() -> Deployment {
    let file = YamlLoader::load_from_str(&read("compose.yaml")).unwrap();
    let services = file[0]["services"].as_hash().unwrap().iter();
    Deployment {
        containers: services
            .map(|(name, service)| compose_container(text(name), service))
            .collect(),
        setup: "echo sesame >shop.password".into(),
    }
}

fn compose_container(name: String, service: &Yaml) -> Container {
    let field = |key: &str| match &service[key] {
        Yaml::BadValue => &service["<<"][key],
        value => value,
    };
    assert!(
        field("depends_on").is_badvalue(),
        "the test starts the nodes in any order"
    );
    let variables = field("environment").as_hash().unwrap().iter();
    let command = variables
        .map(|(name, value)| format!("{}={}", text(name), text(value)))
        .chain(texts(field("entrypoint")))
        .chain(texts(field("command")));
    let target = |key| text(&field(key)[0]).rsplit(':').next().unwrap().to_owned();
    let mut check = texts(&field("healthcheck")["test"]);
    assert_eq!(check.remove(0), "CMD");
    Container {
        names: vec![name],
        sentinel_port: target("ports").parse().unwrap(),
        command: command.map(interpolate).collect(),
        volume: target("volumes"),
        liveness: Vec::new(),
        readiness: Probe::Exec(check),
    }
}

/// Replaces a Compose variable by its default. Only the password has none.
fn interpolate(word: String) -> String {
    let Some((before, rest)) = word.split_once("${") else {
        return word;
    };
    let (variable, after) = rest.split_once('}').unwrap();
    let value = variable
        .split_once(":-")
        .map_or("sesame", |(_, default)| default);
    [before, value, after].concat()
}

/// Stands in for `kubectl`, and keeps each secret as a directory.
const KUBECTL: &str = r#"kubectl() {
    [ "$1" = create ] || return 0
    for file in "${@:5}"; do install -D -t "$4" "${file#--from-file=}"; done
}"#;

pub fn kubernetes() -> Deployment {
    let file = read("kubernetes.yaml");
    let objects = YamlLoader::load_from_str(&file).unwrap();
    let first = |kind| objects.iter().find(|object| text(&object["kind"]) == kind);
    let (service, set) = (first("Service").unwrap(), first("StatefulSet").unwrap());
    // The test starts pods and publishes their names before they are ready. Kubernetes does so only on request.
    assert_eq!(text(&set["spec"]["podManagementPolicy"]), "Parallel");
    assert_eq!(
        service["spec"]["publishNotReadyAddresses"],
        Yaml::Boolean(true)
    );
    assert_eq!(service["metadata"]["name"], set["spec"]["serviceName"]);

    let commands = file.lines().filter_map(|line| line.strip_prefix("#   "));
    let mut setup = format!("{KUBECTL}\n{}\n", Vec::from_iter(commands).join("\n"));
    let pod = &set["spec"]["template"]["spec"];
    let secrets = &pod["volumes"][0];
    let path = mount_path(&pod["containers"][0], &secrets["name"]);
    for source in secrets["projected"]["sources"].as_vec().unwrap() {
        let secret = text(&source["secret"]["name"]);
        setup += &format!("install -D -m 444 -t image{path} {secret}/*\n");
    }
    let ordinals = 0..set["spec"]["replicas"].as_i64().unwrap();
    Deployment {
        containers: ordinals
            .map(|ordinal| pod_container(set, ordinal))
            .collect(),
        setup,
    }
}

fn mount_path(container: &Yaml, volume: &Yaml) -> String {
    text(&named(&container["volumeMounts"], volume)["mountPath"])
}

fn pod_container(set: &Yaml, ordinal: i64) -> Container {
    let pod = format!("{}-{ordinal}", text(&set["metadata"]["name"]));
    let name = format!("{pod}.{}", text(&set["spec"]["serviceName"]));
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    let probe = |kind: &str| {
        let get = &container[kind]["httpGet"];
        let (scheme, port, path) = (
            text(&get["scheme"]),
            get["port"].as_i64().unwrap(),
            text(&get["path"]),
        );
        Probe::Get(format!("{scheme}://POD_IP:{port}{path}"))
    };
    let sentinel = named(&container["ports"], &Yaml::from_str("sentinel"));
    Container {
        names: vec![
            format!("{name}.default.svc"),
            format!("{name}.default.svc.cluster.local"),
        ],
        sentinel_port: sentinel["containerPort"].as_i64().unwrap(),
        command: pod_command(container, &pod),
        volume: mount_path(
            container,
            &set["spec"]["volumeClaimTemplates"][0]["metadata"]["name"],
        ),
        liveness: vec![probe("startupProbe"), probe("livenessProbe")],
        readiness: probe("readinessProbe"),
    }
}

fn pod_command(container: &Yaml, pod: &str) -> Vec<String> {
    let image = read("Containerfile");
    let entry_point = image
        .lines()
        .find_map(|line| line.strip_prefix("ENTRYPOINT "));
    let mut command: Vec<String> = serde_json::from_str(entry_point.unwrap()).unwrap();
    command.extend(texts(&container["args"]));
    // A variable may refer to earlier ones.
    for variable in container["env"].as_vec().unwrap().iter().rev() {
        let name = text(&variable["name"]);
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("metadata.name") => pod,
            Some("metadata.namespace") => "default",
            Some("status.podIP") => "POD_IP",
            _ => variable["value"].as_str().unwrap(),
        };
        for word in &mut command {
            *word = word.replace(&format!("$({name})"), value);
        }
        command.insert(0, format!("{name}={value}"));
    }
    command
}
