//! Attributes and xattrs, and what a reply tells of them.

use bytes::Bytes;
use mortar_types::fop::{DictReply, StatReply, XattropOp, setattr_valid};
use mortar_types::iatt::S_IFMT;
use mortar_types::{Dict, Errno, Gfid, Iatt, Reply, Timespec, Value, keys};

use super::DiskState;
use super::fops::ack;
use super::tree::Node;

const XATTR_CREATE: u32 = 1;
const XATTR_REPLACE: u32 = 2;

impl DiskState {
    pub(super) fn stat(&self, gfid: Gfid, xdata: Option<&Dict>) -> Result<Reply, Errno> {
        let node = self.there_or_removed(gfid)?;
        Ok(StatReply { stat: node.iatt(), xdata: Some(self.answers(node, xdata)) }.into())
    }

    pub(super) fn answers(&self, node: &Node, xdata: Option<&Dict>) -> Dict {
        let mut answer = Dict::new();
        let Some(xdata) = xdata else { return answer };
        let all = xdata.contains(keys::LIST_XATTR);
        for (key, value) in &node.xattrs {
            if all || xdata.contains(key) {
                answer.set(key.clone(), Value::Ptr(value.clone()));
            }
        }
        if node.is_regular() && xdata.get_u64(keys::CONTENT).is_some_and(|max| node.data.len() as u64 <= max) {
            answer.set(keys::CONTENT, Value::ptr(node.data.clone()));
        }
        if xdata.contains(keys::OPEN_FD_COUNT) {
            answer.set(keys::OPEN_FD_COUNT, Value::Uint(self.open_count(node.gfid)));
        }
        if xdata.contains(keys::LINK_COUNT) {
            answer.set(keys::LINK_COUNT, Value::Int((!self.tree.pending.is_empty()).into()));
        }
        answer
    }

    pub(super) fn set_attributes(
        &mut self,
        gfid: Gfid,
        stat: &Iatt,
        valid: i32,
        time: Timespec,
    ) -> Result<Reply, Errno> {
        self.tree.get(gfid)?;
        self.remember();
        self.change(gfid, |node| {
            if valid & setattr_valid::MODE != 0 {
                node.mode = (node.mode & S_IFMT) | (stat.mode & 0o7777);
            }
            if valid & setattr_valid::UID != 0 {
                node.uid = stat.uid;
            }
            if valid & setattr_valid::GID != 0 {
                node.gid = stat.gid;
            }
            if valid & setattr_valid::ATIME != 0 {
                node.atime = stat.atime;
            }
            if valid & setattr_valid::MTIME != 0 {
                node.mtime = stat.mtime;
            }
            node.ctime = match valid {
                setattr_valid::CTIME => node.ctime.max(stat.ctime),
                _ if valid & setattr_valid::CTIME != 0 => stat.ctime,
                _ => time,
            };
        })
    }

    pub(super) fn set_xattrs(
        &mut self,
        gfid: Gfid,
        flags: u32,
        dict: Option<Dict>,
        xdata: Option<&Dict>,
        time: Timespec,
    ) -> Result<Reply, Errno> {
        self.tree.get(gfid)?;
        self.remember();
        let node = self.tree.get_mut(gfid)?;
        for (key, value) in dict.unwrap_or_default().iter() {
            if let (keys::SET_CTIME_MDATA, Value::Mdata(times)) = (key, value) {
                node.ctime = node.ctime.max(times.ctime);
                continue;
            }
            let value = value.as_bytes().ok_or(Errno::EINVAL)?;
            match (flags, node.xattrs.contains_key(key)) {
                (XATTR_CREATE, true) => return Err(Errno::EEXIST),
                (XATTR_REPLACE, false) => return Err(Errno::ENODATA),
                _ => {}
            }
            node.xattrs.insert(key.to_owned(), value.clone());
            node.ctime = time;
        }
        let mut reply = ack();
        Self::tell_iatt(node, xdata, &mut reply);
        Ok(reply)
    }

    pub(super) fn remove_xattr(
        &mut self,
        gfid: Gfid,
        name: &[u8],
        xdata: Option<&Dict>,
        time: Timespec,
    ) -> Result<Reply, Errno> {
        let name = std::str::from_utf8(name).map_err(|_| Errno::EINVAL)?;
        self.tree.get(gfid)?;
        self.remember();
        let node = self.tree.get_mut(gfid)?;
        node.xattrs.remove(name).ok_or(Errno::ENODATA)?;
        node.ctime = time;
        let mut reply = ack();
        Self::tell_iatt(node, xdata, &mut reply);
        Ok(reply)
    }

    pub(super) fn get_xattr(&self, brick: &str, gfid: Gfid, name: Option<&Bytes>) -> Result<Reply, Errno> {
        let node = self.tree.get(gfid)?;
        let mut dict = Dict::new();
        match name.map(|name| String::from_utf8_lossy(name).into_owned()) {
            None => {
                for (key, value) in &node.xattrs {
                    dict.set(key.clone(), Value::Ptr(value.clone()));
                }
            }
            Some(name) if name == keys::OPEN_FD_COUNT => dict.set(name, Value::Uint(self.open_count(gfid))),
            Some(name) if name == keys::NODE_UUID => {
                dict.set(name, Value::str(self.node.clone().ok_or(Errno::ENODATA)?));
            }
            Some(name) if name == keys::FILLING => {
                dict.set(name, Value::str(self.filling.clone().ok_or(Errno::ENODATA)?));
            }
            Some(name) if name == keys::PATHINFO => {
                dict.set(name, Value::str(format!("<POSIX(/{brick}):host-{brick}:/{brick}/x>")));
            }
            Some(name) if name == "glusterfs.ancestry.path" => {
                let path = self.tree.path(gfid).filter(|_| node.is_dir()).ok_or(Errno::ENODATA)?;
                dict.set(name, Value::str(path));
            }
            Some(name) if name == super::distribute::PATHS => {
                let paths = self.paths_of(gfid).ok_or(Errno::ENODATA)?;
                dict.set(name, Value::str(paths));
            }
            Some(name) => match self.index_gfid(&name) {
                Some(gfid) => dict.set(name, Value::Gfid(gfid)),
                None => {
                    let value = node.xattrs.get(&name).ok_or(Errno::ENODATA)?.clone();
                    dict.set(name, Value::Ptr(value));
                }
            },
        }
        Ok(DictReply { len: dict.iter().count() as u32, dict: Some(dict), xdata: None }.into())
    }

    pub(super) fn xattrop(
        &mut self,
        gfid: Gfid,
        op: XattropOp,
        dict: Option<Dict>,
        xdata: Option<&Dict>,
    ) -> Result<Reply, Errno> {
        let dict = dict.ok_or(Errno::EINVAL)?;
        let dict = match op {
            XattropOp::AddArray => self.add_arrays(gfid, &dict, xdata)?,
            XattropOp::AddArray64 | XattropOp::GetAndSet => self.add_or_swap(gfid, op, &dict)?,
            _ => return Err(Errno::EOPNOTSUPP),
        };
        let asked = self.tree.get(gfid).ok().filter(|_| xdata.is_some_and(|xdata| xdata.contains(keys::MODE_IN_XATTR)));
        let xdata = asked.map(|node| Dict::new().with(keys::MODE_IN_XATTR, Value::Int(node.mode.into())));
        Ok(DictReply { len: 0, dict: Some(dict), xdata }.into())
    }

    /// ADD_ARRAY64, which returns the sums, or GET_AND_SET, which returns the old values.
    fn add_or_swap(&mut self, gfid: Gfid, op: XattropOp, dict: &Dict) -> Result<Dict, Errno> {
        self.tree.get(gfid)?;
        self.remember();
        let (node, mut answer) = (self.tree.get_mut(gfid)?, Dict::new());
        for (key, value) in dict.iter() {
            let given = value.as_bytes().ok_or(Errno::EINVAL)?;
            let stored = node.xattrs.entry(key.to_owned()).or_insert_with(|| vec![0; given.len()].into());
            let told = if op == XattropOp::GetAndSet {
                std::mem::replace(stored, given.clone())
            } else {
                let pairs = stored.as_chunks().0.iter().zip(given.as_chunks().0);
                let sums = pairs.map(|(old, more)| i64::from_be_bytes(*old).wrapping_add(i64::from_be_bytes(*more)));
                *stored = sums.flat_map(i64::to_be_bytes).collect();
                stored.clone()
            };
            answer.set(key.to_owned(), Value::Ptr(told));
        }
        Ok(answer)
    }
}
