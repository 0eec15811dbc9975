//! The members and signatures that a release exported are still there. `released_paths` checks the
//! paths with the compiler, also those that macros define.
//!
//! To pin a release, run the test with `KEYVAL_PIN_EXPORTS=CHECKOUT`. That writes
//! `tests/fixtures/exports-VERSION.txt.gz` for the checkout's version. Then add it to `RELEASES`.

mod signatures;
mod workspace;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

use self::signatures::{Signatures, aliases, exports};
use self::workspace::Workspace;

const RELEASES: [&str; 3] = ["0.4.0", "0.5.0", "0.6.0"];

/// The members of 0.4.0 that 0.5.0 removed or changed, and that cannot come back. The changelog
/// names them. Nothing that a later release had may be added.
const CHANGED_BY_0_5_0: [&str; 2] = ["Layout::coordinates", "Scope::on_shard"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn fixture(version: &str) -> PathBuf {
    root().join(format!("tests/fixtures/exports-{version}.txt.gz"))
}

fn pin(checkout: &Path) {
    let manifest = fs::read_to_string(checkout.join("Cargo.toml")).expect("a manifest");
    let version = manifest.lines().find_map(|line| line.strip_prefix("version = ")).expect("a version");
    let file = File::create(fixture(version.trim_matches('"'))).expect("a writable folder");
    let mut file = GzEncoder::new(file, Compression::best());
    for (path, signature) in exports(&Workspace::load(checkout)) {
        writeln!(file, "{path}\t{signature}").expect("a writable file");
    }
    file.finish().expect("a writable file");
}

fn released(version: &str) -> Signatures {
    let text = io::read_to_string(GzDecoder::new(File::open(fixture(version)).expect("a fixture"))).expect("gzip");
    let fields = text.lines().map(|line| line.split_once('\t').expect("a path and a signature"));
    fields.map(|(path, signature)| (path.into(), signature.into())).collect()
}

/// The released exports that `current` lacks. A signature may name a type by its newer name.
fn missing(released: Signatures, current: &Signatures, aliases: &BTreeSet<(String, String)>) -> Signatures {
    let is_same_word = |(old, new): (&str, &str)| old == new || aliases.contains(&(old.into(), new.into()));
    let is_same = |old: &str, new: &str| {
        old.split(' ').count() == new.split(' ').count() && old.split(' ').zip(new.split(' ')).all(is_same_word)
    };
    let is_kept = |(path, old): &(String, String)| {
        let mut namesakes = current.range((path.clone(), String::new())..).take_while(|(other, _)| other == path);
        namesakes.any(|(_, new)| is_same(old, new))
    };
    released.into_iter().filter(|export| !is_kept(export)).collect()
}

#[test]
fn released_members_keep_their_signatures() {
    if let Some(checkout) = std::env::var_os("KEYVAL_PIN_EXPORTS") {
        pin(Path::new(&checkout));
    }
    let workspace = Workspace::load(root());
    let current = exports(&workspace);
    let aliases = aliases(&workspace);
    let mut broken = Vec::new();
    for version in RELEASES {
        let released = released(version);
        assert!(released.len() > 5000, "the fixture of {version} has only {} exports", released.len());
        for (path, signature) in missing(released, &current, &aliases) {
            let is_known = version == "0.4.0" && CHANGED_BY_0_5_0.iter().any(|it| path.ends_with(&format!("::{it}")));
            broken.extend((!is_known).then(|| format!("{version} had {path}: {signature}")));
        }
    }
    assert!(broken.is_empty(), "keep these, if only as deprecated adapters:\n{}", broken.join("\n"));
}
