//! The systemd driver against a `systemctl` that records its arguments.

use serde_json::json;

use super::*;

const POD: &str = "kubepods-burstable-pod12_ab.slice";

fn pod(qos: &str) -> Pod {
    let resources = json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "255m", "memory": "64Mi"}});
    let spec = json!({"containers": [{"name": "c", "resources": resources}]});
    serde_json::from_value(json!({"metadata": {"uid": "12-ab"}, "spec": spec, "status": {"qosClass": qos}}))
        .unwrap()
}

fn cgroups(directory: &Path, unified: bool, base: &str) -> Cgroups {
    let systemd = Some(Systemd::recording(directory));
    Cgroups { trees: vec![directory.to_owned()], unified, base: base.to_owned(), systemd, ..Cgroups::none() }
}

async fn ensure(cgroups: &Cgroups, pod: &Pod) {
    cgroups.ensure(pod, &resources::of_pod(spec::of(pod)), 0).await.unwrap();
}

/// The calls since the last look, without the properties that every slice gets.
fn calls(directory: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(directory.join("calls")).unwrap_or_default();
    std::fs::write(directory.join("calls"), "").unwrap();
    text.lines().map(|line| line.replace(" MemoryAccounting=yes TasksAccounting=yes", "")).collect()
}

#[test]
fn slices_have_upstreams_names() {
    let parent = |base, qos| cgroups(Path::new(""), true, base).parent(&pod(qos));
    assert_eq!(parent("/kubepods", "Guaranteed"), "/kubepods.slice/kubepods-pod12_ab.slice");
    assert_eq!(parent("/kubepods", "Burstable"), format!("/kubepods.slice/kubepods-burstable.slice/{POD}"));
    assert_eq!(
        parent("/a-b/kubepods", "Guaranteed"),
        "/a_b.slice/a_b-kubepods.slice/a_b-kubepods-pod12_ab.slice"
    );
}

#[tokio::test]
async fn limits_are_unit_properties() {
    for (unified, expected) in [
        (true, "CPUWeight=4 CPUQuota=26% MemoryMax=67108864"),
        (false, "CPUAccounting=yes CPUShares=102 CPUQuota=26% MemoryLimit=67108864"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let cgroups = cgroups(directory.path(), unified, "/kubepods");
        ensure(&cgroups, &pod("Burstable")).await;
        let expected = [format!("start -- {POD}"), format!("set-property --runtime -- {POD} {expected}")];
        assert_eq!(calls(directory.path()), expected);
        cgroups.start().await.unwrap();
        let no_swap = "set-property --runtime -- kubepods.slice MemorySwapMax=0".to_owned();
        assert_eq!(calls(directory.path()).contains(&no_swap), unified);
    }
}

#[tokio::test]
async fn a_slice_is_made_once_and_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, pod) = (directory.path(), pod("Burstable"));
    let cgroups = cgroups(directory, true, "/kubepods");
    for _ in 0..2 {
        ensure(&cgroups, &pod).await;
        assert_eq!(calls(directory).len(), 2, "the cgroup is missing, so the slice must be started");
    }
    let made = [join(directory, &cgroups.parent(&pod)), directory.join(format!("{POD}.d"))];
    made.iter().for_each(|path| std::fs::create_dir_all(path).unwrap());
    ensure(&cgroups, &pod).await;
    assert_eq!(calls(directory), [""; 0]);
    assert_eq!(cgroups.pods(), ["12-ab"]);
    cgroups.remove("12-ab").await.unwrap();
    assert_eq!(calls(directory), [format!("stop -- {POD}")]);
    assert!(!made.iter().any(|path| path.exists()));
}

#[test]
fn a_limit_can_be_lifted() {
    let lifted = Limits { quota: UNLIMITED, memory: UNLIMITED, pids: 70, ..Limits::default() };
    assert_eq!(systemd::properties(&lifted, true)[2..], ["CPUQuota=", "MemoryMax=infinity", "TasksMax=70"]);
}

#[test]
fn a_slice_is_given_the_hugetlb_controller() {
    for (unified, tree) in [(true, "cgroup"), (false, "hugetlb")] {
        let directory = tempfile::tempdir().unwrap();
        let (tree, pod) = (directory.path().join(tree), pod("Burstable"));
        let cgroups = Cgroups { page_sizes: vec![2 << 20], ..cgroups(&tree, unified, "/kubepods") };
        let slice = join(&tree, &cgroups.parent(&pod));
        std::fs::create_dir_all(if unified { &slice } else { &tree }).unwrap();
        cgroups.limit_huge_pages(&pod).unwrap();
        let enables = |group: &Path| {
            std::fs::read(group.join("cgroup.subtree_control")).is_ok_and(|text| text == b"+hugetlb")
        };
        let enabled: Vec<_> = slice.ancestors().take(5).map(enables).collect();
        assert_eq!((slice.exists(), enabled), (true, vec![false, unified, unified, unified, false]));
    }
}
