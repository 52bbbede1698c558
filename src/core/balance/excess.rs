//! Number of connections that nodes have beyond their share.

/// Returns for each node how many of its connections other nodes would get if all connections were distributed by
/// weight. Shares are rounded up: a node keeps a connection that it might get back. `loads`: weight and number of
/// connections of each node.
pub fn excess_connections(loads: &[(f64, u32)]) -> Vec<u32> {
    let weights: f64 = loads.iter().map(|(weight, _)| weight.max(0.0)).sum();
    let connections: f64 = loads.iter().map(|(_, connections)| f64::from(*connections)).sum();
    let beyond = |&(weight, has): &(f64, u32)| {
        if weights <= 0.0 {
            return 0;
        }
        let share = (connections * weight.max(0.0) / weights).ceil();
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "between 0 and what it has"
        )]
        let beyond = (f64::from(has) - share).max(0.0) as u32;
        beyond
    };
    loads.iter().map(beyond).collect()
}

/// Returns how many of the `excess` connections of a node one peer closes: its part, rounded, if it has `own` of all
/// connections `total`.
pub fn own_share_of_excess(excess: u32, own: u32, total: u32) -> u32 {
    let total = u64::from(total.max(own).max(1));
    let excess = u64::from(excess);
    let own = u64::from(own);
    u32::try_from((excess * own + total / 2) / total).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_together_close_the_excess_connections() {
        assert_eq!(own_share_of_excess(60, 90, 90), 60, "a single peer closes all of them");
        assert_eq!([45, 30, 15].map(|here| own_share_of_excess(60, here, 90)), [30, 20, 10]);
        assert_eq!(
            own_share_of_excess(5, 0, 10),
            0,
            "a peer without connections closes none"
        );
        assert_eq!(
            own_share_of_excess(5, 10, 7),
            5,
            "the total may be older than the number of own connections"
        );
        assert_eq!(own_share_of_excess(0, 0, 0), 0);
    }

    #[test]
    fn connections_above_the_share_of_a_node_are_excess() {
        assert_eq!(excess_connections(&[(1.0, 90), (1.0, 0), (1.0, 0)]), [60, 0, 0]);
        assert_eq!(
            excess_connections(&[(2.0, 40), (1.0, 20)]),
            [0, 0],
            "the distribution matches the weights"
        );
        assert_eq!(
            excess_connections(&[(1.0, 3), (1.0, 2)]),
            [0, 0],
            "a difference of one connection is no excess"
        );
        assert_eq!(excess_connections(&[(1.0, 7)]), [0], "no other node can take them");
        assert_eq!(excess_connections(&[(0.0, 7), (0.0, 1)]), [0, 0]);
        assert_eq!(excess_connections(&[]), [0; 0]);
    }
}
