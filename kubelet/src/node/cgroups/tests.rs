//! Cgroups in plain directories, and the systemd driver against a `systemctl` that records its arguments.

use serde_json::json;

use super::*;

const POD: &str = "kubepods-burstable-pod12_ab.slice";

fn pod(qos: &str) -> Pod {
    let resources =
        json!({"requests": {"cpu": "100m", "memory": "32Mi"}, "limits": {"cpu": "255m", "memory": "64Mi"}});
    let spec = json!({"containers": [{"name": "c", "resources": resources}]});
    serde_json::from_value(json!({"metadata": {"uid": "12-ab"}, "spec": spec, "status": {"qosClass": qos}}))
        .unwrap()
}

fn cgroups(directory: &Path, unified: bool, base: &str) -> CgroupManager {
    let systemd = Some(Systemd::recording(directory));
    CgroupManager {
        trees: vec![directory.to_owned()],
        unified,
        base: base.to_owned(),
        systemd,
        ..CgroupManager::default()
    }
}

async fn ensure(cgroups: &CgroupManager, pod: &Pod) {
    cgroups
        .ensure(pod, &resources::Size::of_pod(spec::of(pod)).linux(cgroups.cpu_period(pod)), 0)
        .await
        .unwrap();
}

/// Takes the recorded calls, without the properties that every slice gets.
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
        let cgroups = CgroupManager { page_sizes: vec![2 << 20], ..cgroups(&tree, unified, "/kubepods") };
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

#[test]
fn pods_are_grouped_by_class() {
    let cgroups = CgroupManager { base: "/lab/n1/kubepods".to_owned(), ..CgroupManager::default() };
    let pod = |qos: &str| {
        let object = json!({"metadata": {"uid": "7"}, "status": {"qosClass": qos}});
        cgroups.parent(&serde_json::from_value(object).unwrap())
    };
    assert_eq!(pod("Guaranteed"), "/lab/n1/kubepods/pod7");
    assert_eq!(pod("Burstable"), "/lab/n1/kubepods/burstable/pod7");
    assert_eq!(pod("BestEffort"), "/lab/n1/kubepods/besteffort/pod7");
}

#[tokio::test]
async fn pods_do_not_swap() {
    let tree = tempfile::tempdir().unwrap();
    let file = tree.path().join("kubepods/memory.swap.max");
    std::fs::create_dir(file.parent().unwrap()).unwrap();
    std::fs::write(&file, "max").unwrap();
    CgroupManager::in_directory(tree.path()).start().await.unwrap();
    assert_eq!(std::fs::read_to_string(file).unwrap(), "0");
}

/// Makes empty control files in a group, and returns a function that reads them.
fn control_files<const N: usize>(group: PathBuf, names: [&'static str; N]) -> impl Fn() -> [String; N] {
    std::fs::create_dir_all(&group).unwrap();
    names.iter().for_each(|name| std::fs::write(group.join(name), "").unwrap());
    move || names.map(|name| std::fs::read_to_string(group.join(name)).unwrap())
}

#[tokio::test]
async fn all_pods_together_get_what_is_allocatable() {
    let tree = tempfile::tempdir().unwrap();
    let cgroups = CgroupManager::in_directory(tree.path());
    let read = control_files(
        tree.path().join("kubepods"),
        ["cpu.weight", "memory.max", "pids.max", "hugetlb.2MB.max"],
    );
    let amounts = json!({"cpu": "1", "memory": "1Mi", "pid": "900", "hugepages-2Mi": "4Mi"});
    cgroups.enforce_allocatable(&serde_json::from_value(amounts).unwrap()).await.unwrap();
    assert_eq!(read(), ["39", "1048576", "900", "4194304"]);
    cgroups.enforce_allocatable(&BTreeMap::new()).await.unwrap();
    assert_eq!(read()[1..3], ["max", "max"]);
}

#[tokio::test]
async fn a_pod_gets_its_pid_and_huge_page_limits() {
    let tree = tempfile::tempdir().unwrap();
    let cgroups =
        CgroupManager { page_sizes: vec![2 << 20, 1 << 30], ..CgroupManager::in_directory(tree.path()) };
    let container = json!({"name": "c", "resources": {"limits": {"hugepages-2Mi": "2Mi"}}});
    let pod = json!({"metadata": {"uid": "7"}, "spec": {"containers": [container, container]}});
    let (pod, linux) = (serde_json::from_value(pod).unwrap(), LinuxContainerResources::default());
    assert!(
        cgroups.ensure(&pod, &linux, 50).await.unwrap_err().to_string().contains("pids cgroup controller")
    );
    let read = control_files(
        tree.path().join("kubepods/besteffort/pod7"),
        ["pids.max", "hugetlb.2MB.max", "hugetlb.2MB.rsvd.max", "hugetlb.1GB.max"],
    );
    cgroups.ensure(&pod, &linux, 50).await.unwrap();
    cgroups.limit_huge_pages(&pod).unwrap();
    assert_eq!(read(), ["50", "4194304", "4194304", "0"]);
}

#[test]
fn weights_span_the_whole_range() {
    assert_eq!([weight(2), weight(1024), weight(262_144)], [1, 39, 10_000]);
}

const OPTIONS: CgroupOptions = CgroupOptions {
    cpu_period: 20_000,
    single_process_oom_kill: true,
    swap: Some(LimitedSwap { memory: 1 << 30, swap: 1 << 20 }),
};

#[tokio::test]
async fn options_reach_slices_and_containers() {
    let (tree, pod) = (tempfile::tempdir().unwrap(), pod("Burstable"));
    let settings = |cgroups: &CgroupManager| {
        json!(cgroups.container_unified_settings(&pod, &spec::of(&pod).containers[0]))
    };
    let plain = cgroups(tree.path(), true, "/kubepods");
    assert_eq!(settings(&plain), json!({"memory.oom.group": "1"}));
    let cgroups = CgroupManager { options: OPTIONS, ..plain };
    assert_eq!(settings(&cgroups), json!({}), "the kernel does not account for swap");
    let _ = control_files(tree.path().join("kubepods.slice"), [SWAP_MAX]);
    assert_eq!(settings(&cgroups), json!({"memory.swap.max": "32768"}));
    ensure(&cgroups, &pod).await;
    assert!(
        calls(tree.path())[1]
            .ends_with("CPUQuota=26% CPUQuotaPeriodSec=20000us MemoryMax=67108864 MemorySwapMax=32768")
    );
    cgroups.start().await.unwrap();
    assert!(calls(tree.path()).iter().any(|call| call.ends_with("kubepods.slice MemorySwapMax=infinity")));
}

#[tokio::test]
async fn a_pod_from_before_the_options_keeps_its_period_and_gains_no_swap() {
    let (tree, pod) = (tempfile::tempdir().unwrap(), pod("Guaranteed"));
    let plain = CgroupManager::in_directory(tree.path());
    let _ = control_files(tree.path().join("kubepods"), [SWAP_MAX]);
    let read = control_files(tree.path().join("kubepods/pod12-ab"), ["cpu.max", SWAP_MAX]);
    ensure(&plain, &pod).await;
    std::fs::write(plain.file(Some(&pod), SWAP_MAX).unwrap(), "max\n").unwrap();
    let upgraded = CgroupManager { options: OPTIONS, ..plain };
    upgraded.start().await.unwrap();
    assert_eq!(read()[1], "0");
    ensure(&upgraded, &pod).await;
    assert_eq!(read(), ["25500 100000", "0"]);
}

#[tokio::test]
async fn a_container_from_before_limited_swap_cannot_use_a_siblings() {
    let tree = tempfile::tempdir().unwrap();
    for (driver, expected) in
        [(CgroupManager::in_directory(tree.path()), "0"), (cgroups(tree.path(), true, "/kubepods"), "max")]
    {
        let cgroups = CgroupManager { options: OPTIONS, ..driver };
        let _ = control_files(join(tree.path(), &cgroups.path("/kubepods")), [SWAP_MAX]);
        let limits = [("old.scope", "max"), ("new.scope", "4096")].map(|(name, limit)| {
            let container = join(tree.path(), &cgroups.parent(&pod("Burstable"))).join(name);
            let read = control_files(container.clone(), [SWAP_MAX]);
            std::fs::write(container.join(SWAP_MAX), limit).unwrap();
            read
        });
        cgroups.start().await.unwrap();
        assert_eq!(limits.map(|read| read().concat()), [expected, "4096"]);
    }
    let of_scopes = Vec::from_iter(calls(tree.path()).into_iter().filter(|call| call.contains(".scope")));
    assert_eq!(of_scopes, ["set-property --runtime -- old.scope MemorySwapMax=0"]);
}

#[tokio::test]
async fn a_pod_leaves_no_cgroup_in_a_hybrid_hosts_v2_hierarchy() {
    let tree = tempfile::tempdir().unwrap();
    let cgroups = CgroupManager {
        hybrid: Some(tree.path().into()),
        base: "/kubepods".into(),
        ..CgroupManager::default()
    };
    std::fs::create_dir_all(tree.path().join("kubepods/besteffort/podu")).unwrap();
    assert_eq!(cgroups.pods(), ["u"]);
    cgroups.remove("u").await.unwrap();
    assert!(cgroups.pods().is_empty());
}
