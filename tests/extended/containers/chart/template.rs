//! Renders a copy of the chart with `helm template`, alone or as a dependency, and stands in for `lookup`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use support::tools::require_tool;
use tempfile::TempDir;

use crate::containers::engine::{quote, sh};
use crate::containers::{text, yaml};

pub struct Chart {
    directory: TempDir,
    /// The chart to render.
    root: PathBuf,
    /// raftline's chart.
    copy: PathBuf,
}

impl Chart {
    /// `None` if Helm is not installed.
    pub fn new() -> Option<Chart> {
        require_tool("helm").then(|| {
            let directory = tempfile::tempdir().unwrap();
            let copy = directory.path().join("raftline");
            let source = concat!(env!("CARGO_MANIFEST_DIR"), "/config/helm");
            sh(&format!("cp -r {} {}", quote(source), quote(&copy)));
            let root = copy.clone();
            Chart {
                directory,
                root,
                copy,
            }
        })
    }

    /// The chart from `helm create shop`, with these dependencies on raftline's.
    pub fn application(dependencies: &Value) -> Option<Chart> {
        let mut chart = Chart::new()?;
        chart.root = chart.directory.path().join("shop");
        let (root, copy) = (quote(&chart.root), quote(&chart.copy));
        let line = quote(format!("dependencies: {dependencies}"));
        sh(&format!(
            "helm create {root}; mv {copy} {root}/charts; echo {line} >>{root}/Chart.yaml"
        ));
        chart.copy = chart.root.join("charts/raftline");
        Some(chart)
    }

    /// Adds a dependency with this name to the application, which itself depends on raftline's chart.
    pub fn add_intermediate(&self, name: &str) {
        let directory = self.root.join("charts").join(name);
        fs::create_dir_all(directory.join("charts")).unwrap();
        let chart = json!({"apiVersion": "v2", "name": name, "version": "0.1.0"});
        fs::write(directory.join("Chart.yaml"), chart.to_string()).unwrap();
        let charts = directory.join("charts");
        sh(&format!("cp -r {} {}", quote(&self.copy), quote(&charts)));
    }

    /// From now on, `lookup` reaches a cluster in which the release has installed these objects.
    pub fn connect(&self, release: &str, objects: &[Value]) {
        let mut found = json!({"StatefulSet/": {"items": []}});
        for mut object in objects.iter().cloned() {
            object["metadata"]["annotations"]["meta.helm.sh/release-name"] = json!(release);
            if object["kind"] == "StatefulSet" {
                found["StatefulSet/"]["items"]
                    .as_array_mut()
                    .unwrap()
                    .push(object.clone());
            }
            let key = id(&object);
            found[key] = object;
        }
        let result = format!("get (fromJson `{found}`) (print (index . 1) \"/\" (index . 3)) | default dict");
        let definition = [
            "{{ define \"raftline.lookup\" }}{{",
            &result,
            "| toJson }}{{ end }}",
        ];
        // Helm prefers the definition in the file whose name sorts first.
        fs::write(self.copy.join("templates/_a.tpl"), definition.join(" ")).unwrap();
    }

    /// Removes a file of raftline's chart.
    pub fn remove(&self, file: &str) {
        fs::remove_file(self.copy.join(file)).unwrap();
    }

    /// `arguments` are the release's name and any flags, and `values` is YAML.
    fn run(&self, arguments: &str, values: &str) -> Result<Vec<Value>, String> {
        let path = self.directory.path().join("file.yaml");
        fs::write(&path, values).unwrap();
        let mut helm = Command::new("helm");
        helm.args(["template", "--kubeconfig", "/dev/null", "-f"])
            .arg(&path);
        let output = helm.args(arguments.split(' ')).arg(&self.root).output().unwrap();
        if !output.status.success() {
            return Err(String::from_utf8(output.stderr).unwrap());
        }
        fs::write(&path, output.stdout).unwrap();
        Ok(yaml(&path).into_iter().filter(Value::is_object).collect())
    }

    pub fn render(&self, arguments: &str, values: impl ToString) -> Vec<Value> {
        self.run(arguments, &values.to_string()).unwrap()
    }

    pub fn assert_rejects(&self, arguments: &str, values: impl ToString, cause: &str) {
        let error = self.run(arguments, &values.to_string()).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

/// `KIND/NAME`.
pub fn id(object: &Value) -> String {
    format!("{}/{}", text(&object["kind"]), text(&object["metadata"]["name"]))
}

pub fn of_kind<'a>(objects: &'a [Value], kind: &str) -> Vec<&'a Value> {
    objects.iter().filter(|object| object["kind"] == kind).collect()
}

/// The `metadata` and `spec` of the pods that an object stands for.
pub fn pod_of(object: &Value) -> Option<&Value> {
    match text(&object["kind"]) {
        "Pod" => Some(object),
        "CronJob" => object.pointer("/spec/jobTemplate/spec/template"),
        _ => object.pointer("/spec/template"),
    }
}

/// Whether a pod has all of these labels.
pub fn selects(labels: &Value, pod: &Value) -> bool {
    let mut labels = labels.as_object().unwrap().iter();
    labels.all(|(label, value)| pod["metadata"]["labels"][label] == *value)
}

/// The first `text` block of a page that contains `part`.
pub fn example(page: &'static str, part: &str) -> &'static str {
    let mut blocks = page.split("```").filter_map(|block| block.strip_prefix("text\n"));
    blocks.find(|block| block.contains(part)).unwrap()
}
