// SPDX-License-Identifier: MIT OR Apache-2.0

//! The host name that a moved program sees.

use anyhow::Result;

use crate::harness::cluster::{Cluster, N2, N3};
use crate::harness::place::Doing;
use crate::harness::proc::Start;
use crate::harness::suite::Test;
use crate::moves::trip;

const PROGRAM: &str = "import os
print('READY', flush=True)
while not os.path.exists(os.environ['GO'] + '.1'):
    assert os.uname().nodename == 'n1', os.uname()
    sum(range(100000))
if os.fork() == 0:
    os._exit(os.uname().nodename != 'n1')
assert os.wait()[1] == 0, 'a fork'
assert os.system('test $(hostname) = n3') == 0, 'a new program'
os.execlp('bash', 'bash', '-c', 'test $HOSTNAME = n3 && exit 33')";

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![Test::new("host-name", until_exec).calm()]
}

/// A program and its forks keep the name of their home.
fn until_exec(cluster: &Cluster) -> Result<()> {
    trip(
        cluster,
        &Start::system(&["python3", "-Sc", PROGRAM]),
        Doing::Computing,
        &[N2, N3],
    )
}
