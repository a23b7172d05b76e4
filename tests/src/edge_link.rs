//! Cuts an edge off from the core nodes while its process runs. This needs no root.

use crate::cluster::Cluster;
use crate::shaper::{Shape, Shaper};
use crate::{Broker, nats};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;

/// An edge also dials the addresses that the core nodes announce, and would bypass a shaper with them. This starts a core
/// node's server through a script that makes it announce a closed port, so edges have only `cluster.join` and no shortcuts.
pub(crate) fn announce_closed_port(core: &mut Broker, ip: Ipv4Addr) {
    let script = format!(
        "#!/bin/sh\n\
         if [ \"$1\" = -c ]; then sed -i 's/^leafnodes {{$/& advertise: \"{ip}:1\"/' \"$2\"; fi\n\
         exec '{}' \"$@\"\n",
        nats::binary().display()
    );
    let path = core.write("start-server", &script);
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700)).expect("the script is ours");
    core.env("MAST__CLUSTER__SERVER", &path.display().to_string());
}

/// An edge's only way to the core nodes. It must outlive the test's use of that edge.
pub struct EdgeLink(Shaper);

impl EdgeLink {
    /// Puts the first edge of an unstarted cluster behind a link. The core nodes must have the ports of the examples.
    pub fn of_first_edge(cluster: &mut Cluster) -> EdgeLink {
        let ip = cluster.ip;
        let leaf_ports = (7421_u16..).take(cluster.cores.len()).map(|port| SocketAddr::from((ip, port)));
        let shaper = Shaper::start(&Vec::from_iter(leaf_ports), Shape::UNLIMITED);
        cluster.cores.iter_mut().for_each(|core| announce_closed_port(core, ip));
        let join = Vec::from_iter(shaper.addresses().iter().map(SocketAddr::to_string));
        cluster.edges[0].env("MAST__CLUSTER__JOIN", &join.join(","));
        EdgeLink(shaper)
    }

    /// Holds back the traffic of both directions.
    pub fn cut(&self) {
        assert!(self.0.counters().opened > 0, "the edge does not use this link");
        self.0.change(|shape| shape.black_hole = true);
    }

    /// Ends a cut, and delivers what was held back.
    pub fn restore(&self) {
        self.0.change(|shape| shape.black_hole = false);
    }

    /// Ends a cut, and closes the connections, so that what was held back is lost.
    pub fn reset(&self) {
        self.0.set_closed(true);
        self.restore();
        self.0.set_closed(false);
    }
}
