//! The node table against what the kernel does.

use std::time::Duration;

use futures::FutureExt as _;
use mortar_types::Errno;
use proptest::prelude::*;

use super::directories::SHARED_FOR;
use super::*;

fn gfid(number: u8) -> Gfid {
    Gfid([number; 16])
}

fn look(nodes: &NodeTable, gfid: Gfid) -> NodeId {
    nodes.looked_up(gfid, 0, None, Instant::now())
}

#[test]
fn the_root_is_node_one_and_is_never_forgotten() {
    let nodes = NodeTable::new(Gfid::ROOT, 0);
    assert_eq!(look(&nodes, Gfid::ROOT), NodeId::ROOT);
    nodes.forget(NodeId::ROOT, 100);
    assert_eq!(nodes.gfid(NodeId::ROOT), Some(Gfid::ROOT));
}

#[test]
fn a_node_lives_until_its_last_lookup_is_forgotten() {
    let nodes = NodeTable::new(Gfid::ROOT, 0);
    let id = look(&nodes, gfid(7));
    assert_eq!(look(&nodes, gfid(7)), id);
    nodes.forget(id, 1);
    assert_eq!(nodes.gfid(id), Some(gfid(7)));
    nodes.forget(id, 1);
    assert_eq!(nodes.gfid(id), None);
}

#[test]
fn pages_count_as_stale_until_the_newest_drop_has_ended() {
    let nodes = NodeTable::new(Gfid::ROOT, 0);
    let id = look(&nodes, gfid(7));
    assert!(nodes.drops_pages(id).is_none(), "nothing was read");
    nodes.cached(id);
    let (first, second) = (nodes.drops_pages(id).unwrap(), nodes.drops_pages(id).expect("the first has not ended"));
    drop(first);
    assert!(nodes.is_dropping_pages(id));
    drop(nodes.drops_pages(id));
    assert!(!nodes.is_dropping_pages(id) && nodes.drops_pages(id).is_none());
    drop(second);
}

#[test]
fn a_node_is_stale_for_a_thread_until_it_is_looked_up_again() {
    let nodes = NodeTable::new(Gfid::ROOT, 0);
    let id = look(&nodes, gfid(7));
    assert_eq!([1, 2, 1].map(|thread| nodes.tell_stale(id, Pid(thread))), [false, false, true]);
    look(&nodes, gfid(7));
    assert!(!nodes.tell_stale(id, Pid(1)));
}

#[test]
fn an_inode_keeps_its_id_and_shares_it_with_none() {
    let (nodes, later) = (NodeTable::new(Gfid::ROOT, 0), NodeTable::new(Gfid::ROOT, 0));
    let first = look(&nodes, gfid(1));
    assert_eq!(look(&later, gfid(1)), first);
    let mut twin = gfid(1);
    twin.0[5] = 9;
    assert_eq!((twin.number(), twin.generation() == gfid(1).generation()), (gfid(1).number(), false));
    let second = look(&nodes, twin);
    assert_ne!(first, second);
    assert_eq!((nodes.gfid(first), nodes.gfid(second)), (Some(gfid(1)), Some(twin)));
    assert_eq!(nodes.find(twin), Some(second));
    nodes.forget(first, 1);
    assert_eq!((nodes.find(gfid(1)), look(&nodes, twin)), (None, second));
}

#[test]
fn no_inode_but_the_root_is_node_one() {
    let nodes = NodeTable::new(gfid(3), 0);
    for gfid in [Gfid::ROOT, Gfid::TRASH, Gfid([0; 16])] {
        assert!(look(&nodes, gfid).0 > 1);
    }
}

#[tokio::test]
async fn with_too_many_nodes_the_kernel_is_to_forget_the_files_that_it_has_known_longest() {
    let nodes = NodeTable::new(Gfid::ROOT, 4);
    let look_up = |number, name, mode| nodes.looked_up(gfid(number), mode, Some(place(name)), Instant::now());
    look_up(1, "directory", 0o040_755);
    let open = look_up(2, "open", 0o100_644);
    nodes.opened(open, HandleId(7));
    let old = look_up(3, "old", 0o100_644);
    assert!(nodes.surplus().now_or_never().is_none());
    let new = look_up(4, "new", 0o100_644);
    assert_eq!(nodes.surplus().await.files, [(old, place("old"))]);
    nodes.forget(old, 1);
    nodes.released(open, HandleId(7));
    look_up(5, "newest", 0o100_644);
    assert_eq!(nodes.surplus().await.files, [(new, place("new"))], "the open one has had its turn");
}

#[tokio::test]
async fn directories_may_be_half_of_the_nodes() {
    let nodes = NodeTable::new(Gfid::ROOT, 4);
    let ids = [1, 2, 3, 4].map(|number| nodes.looked_up(gfid(number), 0o040_755, None, Instant::now()));
    assert_eq!(nodes.surplus().await.directories, [ids[1], ids[0]]);
    nodes.forget(ids[1], 1);
    nodes.looked_up(gfid(5), 0o100_644, None, Instant::now());
    assert_eq!(nodes.surplus().await.directories, [ids[2]], "the one that is in use has had its turn");
}

const LONG: Duration = Duration::from_secs(100);

fn place(name: &'static str) -> NameInDirectory {
    NameInDirectory { parent: NodeId::ROOT, name: Bytes::from(name) }
}

#[test]
fn a_name_is_believed_for_its_time_and_leads_to_one_node() {
    let (nodes, now) = (NodeTable::new(Gfid::ROOT, 0), Instant::now());
    let one = nodes.looked_up(gfid(1), 0, Some(place("a")), now + LONG);
    nodes.looked_up(gfid(1), 0, Some(place("b")), now);
    assert_eq!((nodes.believes(&place("a"), now), nodes.believes(&place("b"), now)), (true, false));
    assert_eq!(nodes.believed_names(one, now), [place("a")]);
    let other = nodes.looked_up(gfid(2), 0, Some(place("a")), now + LONG);
    assert_eq!((nodes.believed_names(one, now), nodes.believed_names(other, now)), (vec![], vec![place("a")]));
    nodes.renamed(NodeId::ROOT, &place("a").name, place("c"));
    assert_eq!(nodes.believed_names(other, now), [place("c")]);
    nodes.removed(NodeId::ROOT, &place("c").name);
    assert!(!nodes.believes(&place("c"), now));
    nodes.looked_up(gfid(2), 0, Some(place("d")), now + LONG);
    nodes.forget(other, 3);
    assert!(!nodes.believes(&place("d"), now));
}

#[test]
fn a_call_that_had_its_estale_gets_no_second_one() {
    let nodes = NodeTable::new(Gfid::ROOT, 0);
    let (find, file) = (|name| find(&nodes, name, 1, Pid(7)), NodeId::of(gfid(1)));
    // The ESTALE comes from a lookup, and then the file is opened.
    assert_eq!([find("new"), find("cur"), find("cur")], [Ok(()), Err(Errno::ESTALE), Ok(())]);
    nodes.asks_attributes(file, Pid(7));
    assert_eq!([nodes.ends_path(Pid(7)), nodes.ends_path(Pid(7))], [Some(gfid(1)), None]);
    // The ESTALE comes from an OPEN, and then the name leads to a file that the kernel knows by another name.
    let replaced = nodes.looked_up(gfid(2), 0, Some(place("counter")), Instant::now());
    nodes.looked_up(gfid(1), 0, Some(place("next")), Instant::now() + Duration::from_secs(10));
    nodes.repeats_path(replaced, Pid(7));
    assert_eq!(find("counter"), Ok(()));
}

#[test]
fn a_rename_does_not_find_a_moved_file_under_both_names() {
    let nodes = NodeTable::new(Gfid::ROOT, 0);
    let find = |name| find(&nodes, name, 1, Pid(7));
    assert_eq!([find("new"), find("cur")], [Ok(()), Err(Errno::ESTALE)]);
    // The kernel looks both names up once more.
    nodes.asks_attributes(NodeId::ROOT, Pid(7));
    assert_eq!([find("new"), find("cur")], [Ok(()), Err(Errno::ENOENT)], "it was moved back, and again");
    nodes.ends_path(Pid(7));
    assert_eq!([find("new"), find("cur")], [Ok(()), Err(Errno::ESTALE)]);
    assert_eq!([find("cur"), find("new")], [Ok(()), Err(Errno::ENOENT)], "the old name was doubted");
}

/// The kernel revalidates a name that it has, and looks it up once more if the answer is not the inode that it has.
#[test]
fn a_name_that_is_looked_up_twice_in_a_retry_gets_no_second_estale() {
    let nodes = NodeTable::new(Gfid::ROOT, 0);
    let look_up = |number, name| {
        nodes.check_names(gfid(number), &place(name), 1, Pid(7))?;
        nodes.looked_up(gfid(number), 0, Some(place(name)), Instant::now());
        Ok(())
    };
    // An open(2) whose file was replaced by one that the kernel knows by another name.
    let replaced = nodes.looked_up(gfid(2), 0, Some(place("counter")), Instant::now());
    nodes.looked_up(gfid(1), 0, Some(place("next")), Instant::now() + LONG);
    nodes.repeats_path(replaced, Pid(7));
    assert_eq!([look_up(3, "directory"), look_up(1, "counter"), look_up(1, "counter")], [Ok(()); 3]);
    nodes.ends_path(Pid(7));
    // A rename(2) whose file moves to the new name again during the retry.
    assert_eq!([look_up(4, "old"), look_up(4, "new")], [Ok(()), Err(Errno::ESTALE)]);
    let missing = Err(Errno::ENOENT);
    assert_eq!([look_up(4, "old"), look_up(4, "new"), look_up(4, "new")], [Ok(()), missing, missing]);
    assert_eq!([look_up(5, "tmp"), look_up(5, "cur")], [Ok(()), Err(Errno::ESTALE)], "this is another call");
}

#[test]
fn a_thread_that_cannot_have_found_the_old_name_gets_the_new_one() {
    let nodes = NodeTable::new(Gfid::ROOT, 0);
    assert_eq!([find(&nodes, "tmp", 1, Pid(7)), find(&nodes, "lock", 1, Pid(8))], [Ok(()), Ok(())]);
    assert_eq!(find(&nodes, "lock", 1, Pid(7)), Err(Errno::ESTALE));
    assert_eq!(find(&nodes, "link", 2, Pid(8)), Ok(()), "it has both names");
    nodes.looked_up(gfid(1), 0, Some(place("believed")), Instant::now() + LONG);
    assert_eq!(find(&nodes, "lock", 1, Pid(9)), Err(Errno::ESTALE));
    nodes.invalidated(NodeId::ROOT, b"believed");
    assert_eq!(find(&nodes, "lock", 1, Pid(10)), Ok(()));
}

/// Simulates a lookup in a shared directory that finds an inode with `names` links.
fn find(nodes: &NodeTable, name: &'static str, names: u32, thread: Pid) -> Result<(), Errno> {
    nodes.check_names(gfid(1), &place(name), names, thread)?;
    nodes.looked_up(gfid(1), 0, Some(place(name)), Instant::now());
    Ok(())
}

#[test]
fn a_directory_is_shared_for_a_while() {
    let (nodes, now) = (NodeTable::new(Gfid::ROOT, 0), Instant::now());
    assert!(!nodes.is_shared(NodeId::ROOT, now));
    nodes.share(NodeId::ROOT, now);
    assert!(nodes.is_shared(NodeId::ROOT, now) && !nodes.is_shared(NodeId::ROOT, now + SHARED_FOR));
}

#[test]
fn the_kernel_keeps_only_a_listing_that_one_reader_has_made_alone() {
    let (nodes, entries) = (NodeTable::new(Gfid::ROOT, 0), SharedListed::default());
    let (id, [one, other]) = (NodeId::ROOT, [HandleId(1), HandleId(2)]);
    // Each part is the open directory that gives it, and whether it begins with the first entry.
    let stays = |parts: &[(HandleId, bool)]| {
        for (handle, from_start) in parts {
            nodes.fill_listing(id, *handle, from_start.then_some(&entries));
        }
        nodes.end_listing(id, one)
    };
    let _own = nodes.read_listing(id);
    assert!(stays(&[(one, true), (one, false)]));
    assert!(!stays(&[(one, false)]), "begun in the middle");
    assert!(!stays(&[(one, true), (one, true), (one, false)]), "rewound");
    assert!(!stays(&[(other, true), (one, true), (one, false)]), "after an unfinished one");
    assert!(!stays(&[(one, true), (other, false), (one, false)]), "beside another one");
    let paused = nodes.read_listing(id);
    assert!(!stays(&[(one, true), (one, false)]), "another reader could go on in it");
    drop(paused);
    assert!(stays(&[(one, true), (one, false)]));
}

#[test]
fn a_listing_is_kept_until_the_directory_is_recalled() {
    let (nodes, now, long) = (NodeTable::new(Gfid::ROOT, 0), Instant::now(), Duration::from_secs(5));
    let id = look(&nodes, gfid(1));
    let before = nodes.recalls(id);
    let is_kept = || nodes.was_listed(id, now, long);
    assert_eq!([is_kept(), is_kept()], [false, true]);
    nodes.recall_listing(id);
    assert_eq!([is_kept(), is_kept()], [false, true]);
    nodes.listed_since(id, nodes.recalls(id));
    assert!(is_kept());
    nodes.listed_since(id, before);
    assert!(!is_kept());
}

#[test]
fn open_files_are_found_by_their_node() {
    let nodes = NodeTable::new(Gfid::ROOT, 0);
    let id = look(&nodes, gfid(1));
    nodes.opened(id, HandleId(10));
    nodes.opened(id, HandleId(11));
    nodes.released(id, HandleId(11));
    assert_eq!(nodes.any_open(id), Some(HandleId(10)));
}

proptest! {
    /// Compares the table with a simple model: a map from gfid to its count of lookups.
    #[test]
    fn counts_agree_with_a_plain_map(steps in proptest::collection::vec((0_u8..6, any::<bool>()), 0..200)) {
        let nodes = NodeTable::new(Gfid::ROOT, 0);
        let mut model: HashMap<u8, (NodeId, u64)> = HashMap::new();
        for (number, looks) in steps {
            let number = number + 2;
            if looks {
                let id = look(&nodes, gfid(number));
                let known = model.entry(number).or_insert((id, 0));
                prop_assert_eq!(known.0, id);
                known.1 += 1;
            } else if let Some((id, count)) = model.get_mut(&number) {
                nodes.forget(*id, 1);
                *count -= 1;
                if *count == 0 {
                    let (id, _) = model.remove(&number).unwrap();
                    prop_assert_eq!(nodes.gfid(id), None);
                }
            }
        }
        prop_assert_eq!(nodes.count(), model.len() + 1);
        for (number, (id, _)) in model {
            prop_assert_eq!(nodes.gfid(id), Some(gfid(number)));
        }
    }
}
