//! Members compare the users in their configurations.

use super::*;
use crate::node::cluster::HostCheck;

#[test]
fn members_with_other_users_are_a_problem_unless_they_report_none() {
    let (mut world, _) = World::with_leader(3, |_| {});
    let mut problems = |digests: [u64; 3]| {
        for (id, digest) in (1..).zip(digests) {
            let check = HostCheck::default();
            check.set_users_digest(digest);
            world.machine(id).health.set_host_check(check);
        }
        world.pass(1500);
        [1, 2, 3].map(|id| world.machine(id).status().problems.concat())
    };
    let [first, second, third] = problems([7, 7, 8]);
    assert!(first.contains("differ between this node and node 3,"), "{first}");
    assert_eq!(first, second);
    assert!(third.contains("this node and nodes 1, 2,"), "{third}");
    assert_eq!(problems([7, 7, 0]), ["", "", ""]);
    assert_eq!(problems([8, 8, 8]), ["", "", ""]);
}
