//! Gives each container a control group of its own. In a shared one, units of the same name would be one group.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A child of this process's group, in the hierarchies where systemd tracks processes.
pub struct Cgroup(Vec<PathBuf>);

impl Cgroup {
    pub fn new(name: &str) -> Cgroup {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap();
        let mut groups = Vec::new();
        for (hierarchy, mount) in [("0::", ""), ("0::", "/unified"), (":name=systemd:", "/systemd")] {
            let Some((_, path)) = own.lines().find_map(|line| line.split_once(hierarchy)) else {
                continue;
            };
            let parent = PathBuf::from(format!("/sys/fs/cgroup{mount}{path}"));
            if parent.join("cgroup.procs").exists() {
                fs::create_dir(parent.join(name)).unwrap();
                groups.push(parent.join(name));
            }
        }
        Cgroup(groups)
    }

    /// A command that runs `program` in the group.
    pub fn command(&self, program: &str) -> Command {
        let join = |group: &PathBuf| format!("echo $$ > '{}/cgroup.procs'; ", group.display());
        let script = self.0.iter().map(join).collect::<String>() + r#"exec "$0" "$@""#;
        let mut command = Command::new("sh");
        command.args(["-ec", &script, program]);
        command
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        self.0.iter().for_each(|group| remove(group));
    }
}

fn remove(group: &Path) {
    for entry in fs::read_dir(group).into_iter().flatten().flatten() {
        remove(&entry.path());
    }
    fs::remove_dir(group).ok();
}
