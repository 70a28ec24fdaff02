//! A release that finds one of its libraries only through the spec's `LD_LIBRARY_PATH`.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::{Checkout, GREETING, SPEC, quick_spec};
use std::fs;
use std::path::Path;

/// Makes the runtime system need `libq.so.6`, which is the host's libm under another name.
const NEEDS_LIBQ: &str = r#"version: "1.0.0", releases: [hello: [steps: [:assemble, fn release ->
    [vm] = Path.wildcard(release.path <> "/erts-*/bin/beam.smp")
    File.write!(vm, :binary.replace(File.read!(vm), "libm.so.6", "libq.so.6", [:global]))
    release
  end]]]"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_deploy_may_bring_the_library_path_that_its_release_needs() {
    let test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let mut checkout = Checkout::of_hello(&test.path().join("developer"), ctl.program()).await.unwrap();
    checkout.socket = ctl.socket().to_owned();
    let root = format!("root = \"{}/{{{{node.name}}}}/opt/hello\"", test.cluster.directory().display());
    let spec = quick_spec(&root, test.cluster.another_app_port().unwrap());
    checkout.write(SPEC, &spec).unwrap();
    checkout.expect(0, "deploy --yes").await.unwrap();

    checkout.edit("mix.exs", "version: \"1.0.0\"", NEEDS_LIBQ).unwrap();
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    checkout.commit("Need another library").await.unwrap();
    let refused = checkout.expect(1, "deploy --yes").await.unwrap();
    assert_says(&refused, &["libq.so.6 is not on this host", "LD_LIBRARY_PATH under [environment]"]);

    let libraries = test.path().join("libraries");
    fs::create_dir(&libraries).unwrap();
    let libm = Path::new("/usr/lib").join(format!("{}-linux-gnu/libm.so.6", std::env::consts::ARCH));
    fs::copy(libm, libraries.join("libq.so.6")).unwrap();
    let variable = format!("environment = {{ LD_LIBRARY_PATH = {libraries:?},");
    checkout.write(SPEC, &spec.replace("environment = {", &variable)).unwrap();
    checkout.expect(0, "deploy --yes").await.unwrap();

    // The test start of a hot upgrade takes its variables from the running VM.
    checkout.edit(GREETING, "Welcome,", "Hi,").unwrap();
    checkout.commit("Be brief").await.unwrap();
    checkout.expect(0, "deploy --yes --hot").await.unwrap();
    let rollout = checkout.expect(0, "rollout show hello --verbose").await.unwrap();
    assert!(!rollout.contains("would not start"), "{rollout}");
}
