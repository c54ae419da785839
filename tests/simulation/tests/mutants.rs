//! Checks that the mutants still fit the source. The `mutants` example checks that the simulation catches all.

use std::collections::BTreeSet;

use crate::patcher;

#[test]
fn every_mutant_applies() {
    let sources: Vec<u8> = patcher::patched_tree().into_values().flatten().collect();
    let sources = String::from_utf8_lossy(&sources);
    for patcher::Bug {
        name,
        area,
        description,
    } in patcher::bugs()
    {
        assert!(
            sources.contains(&format!("is_named({name:?})")),
            "{name} ({area}: {description}) has no replacement"
        );
    }
}

#[test]
fn every_replacement_is_switched_by_a_known_mutant() {
    let known: BTreeSet<&str> = patcher::bugs().iter().map(|bug| bug.name).collect();
    for patcher::Replacement { mutant, template, .. } in patcher::replacements() {
        assert!(known.contains(mutant), "{mutant} is unknown");
        assert!(template.contains("$ON"), "{mutant} is always active");
    }
}

#[test]
fn anchors_ignore_formatting() {
    assert_eq!(
        patcher::find(b"f(a, b); f(\n a,\n b,\n); f(a)", "f(a, b)"),
        [0..7, 9..21]
    );
}
