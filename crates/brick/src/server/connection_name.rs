//! What clients call their connection: `CTX_ID:…-GRAPH_ID:…-PID:…-HOST:…-PC_NAME:…-RECON_NO:-…`, which never repeats.

/// The client's `HOST:PID`; the whole name if it has another form.
pub(super) fn process(name: &str) -> String {
    let parts = || {
        let (_, rest) = name.split_once("-PID:")?;
        let (pid, rest) = rest.split_once("-HOST:")?;
        let (host, _) = rest.rsplit_once("-PC_NAME:")?;
        Some(format!("{host}:{pid}"))
    };
    parts().unwrap_or_else(|| name.to_owned())
}

/// The `CTX_ID`, which identifies one client process on all its connections to all bricks. `None` if the name has
/// another form.
pub(super) fn context(name: &str) -> Option<&str> {
    Some(name.strip_prefix("CTX_ID:")?.split_once("-GRAPH_ID:")?.0)
}

/// Whether `new` is a later connection of the same client as `old`. A client has only one connection at a time.
pub(super) fn replaces(new: &str, old: &str) -> bool {
    let (Some((new, later)), Some((old, earlier))) = (numbered(new), numbered(old)) else { return false };
    new == old && later > earlier
}

/// Whether `new` belongs to a later graph of the same process as `old`.
pub(super) fn has_later_graph(new: &str, old: &str) -> bool {
    let graph = |name: &str| name.split_once("-GRAPH_ID:")?.1.split_once('-')?.0.parse::<u64>().ok();
    context(new).is_some() && context(new) == context(old) && graph(new) > graph(old)
}

/// The name without the connection's number: the same for all connections of one client.
pub(super) fn client(name: &str) -> &str {
    numbered(name).map_or(name, |(client, _)| client)
}

/// The client, and the number of its connection.
fn numbered(name: &str) -> Option<(&str, u64)> {
    let (client, number) = name.rsplit_once("-RECON_NO:-")?;
    Some((client, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "CTX_ID:a-GRAPH_ID:0-PID:12-HOST:kolab-PC_NAME:imap0-client-0-RECON_NO:-0";

    #[test]
    fn a_client_is_called_by_its_host_and_process() {
        assert_eq!(process(FIRST), "kolab:12");
        assert_eq!([context(FIRST), context("something else")], [Some("a"), None]);
        assert_eq!(process("something else"), "something else");
    }

    #[test]
    fn graphs_are_compared_within_a_process() {
        let later = FIRST.replace("GRAPH_ID:0", "GRAPH_ID:10");
        assert!(has_later_graph(&later, FIRST) && !has_later_graph(FIRST, &later) && !has_later_graph(FIRST, FIRST));
        assert!(!has_later_graph(&later.replace("CTX_ID:a", "CTX_ID:b"), FIRST));
    }

    #[test]
    fn only_a_later_connection_of_the_same_client_replaces_one() {
        let later = FIRST.replace("NO:-0", "NO:-11");
        assert!(replaces(&later, FIRST));
        assert!(!replaces(FIRST, &later) && !replaces(FIRST, FIRST));
        assert!(!replaces(&later.replace("GRAPH_ID:0", "GRAPH_ID:1"), FIRST));
        assert!(!replaces("something else", "something else"));
        assert_eq!(client(&later), client(FIRST));
    }
}
