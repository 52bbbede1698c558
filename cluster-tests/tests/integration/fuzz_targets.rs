//! Every decoder of untrusted bytes has a target for the fuzzer.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

#[test]
fn each_decoder_has_a_fuzz_target_and_each_target_a_decoder() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let files = fs::read_dir(root.join("fuzz/fuzz_targets")).expect("the folder of fuzz targets");
    let targets: BTreeSet<String> = files
        .map(|file| {
            file.expect("an entry")
                .path()
                .file_stem()
                .expect("a file name")
                .to_string_lossy()
                .into_owned()
        })
        .collect();
    let decoders: BTreeSet<String> = [
        "src/fuzzing.rs",
        "src/cluster/fuzzing.rs",
        "src/control/fuzzing.rs",
        "src/driver/fuzzing.rs",
        "src/import/fuzzing.rs",
        "src/proxy/fuzzing.rs",
    ]
    .iter()
    .flat_map(|file| {
        let text = fs::read_to_string(root.join(file)).expect("source code is text");
        let names = text.split("name: \"").skip(1).filter_map(|rest| rest.split('"').next());
        names.map(str::to_owned).collect::<Vec<_>>()
    })
    .collect();
    assert!(decoders.len() > 10, "only {} decoders were found", decoders.len());
    assert_eq!(targets, decoders);
}
