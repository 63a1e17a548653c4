#!/usr/bin/env bash
# programs.sh FUNCTION: one step of a real program, in the working directory. Each checks its result.
set -euo pipefail
# Linux's headers, about 760 files in 30 folders. Every machine that links a Rust program has them.
tree=/usr/include/linux
postgres=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
export PGHOST=/run/bench-postgres PGUSER=nobody PGDATABASE=postgres
export GIT_CONFIG_GLOBAL=/dev/null

as_nobody() { setpriv --reuid nobody --regid nogroup --clear-groups "$@"; }
is_tree() { [ "$(find "$1" -name .git -prune -o -type f -print | wc -l)" = "$(find $tree -type f | wc -l)" ]; }

# inserts COUNT: that many transactions, and the number of rows.
inserts() {
  echo 'create table t (id integer primary key, name text, body text); create index by_name on t (name);'
  seq -f "insert into t (name, body) values ('name %g', hex(randomblob(100)));" "$1"
  echo 'select count(*) from t;'
}
sqlite_journal() { [ "$(inserts 100 | sqlite3 -bail journal.db)" = 100 ]; }
sqlite_wal() { [ "$(inserts 500 | sqlite3 -bail -cmd 'pragma journal_mode = wal' wal.db | tail -n 1)" = 500 ]; }
sqlite_select() { [ "$(seq -f 'select count(*) from t where id = %g %% 100 + 1;' 1500 | sqlite3 -bail journal.db | grep -c 1)" = 1500 ]; }

postgres_folders() { install -d -o nobody -m 700 postgres $PGHOST; }
postgres_init() { as_nobody "$postgres/initdb" -A trust postgres; }
postgres_start() { as_nobody "$postgres/pg_ctl" -D postgres -l $PGHOST/log -o "-k $PGHOST -h ''" start; }
postgres_load() { "$postgres/pgbench" -i -s 2 -q; }
postgres_bench() { "$postgres/pgbench" -n -c 4 -t 250; }
postgres_stop() { as_nobody "$postgres/pg_ctl" -D postgres stop; }

copy() { rsync -a $tree/ copy; }
check_copy() { diff -r $tree copy; }
commit() { cd copy; git init -q; git add .; git -c user.name=bench -c user.email=bench@example.org commit -qm all; }
clone() { git clone -q --no-hardlinks copy clone; }
check_clone() { is_tree clone; }
pack() { mkdir unpacked; tar -C $tree -cf /run/bench.tar .; }
unpack() { tar -C unpacked -xf /run/bench.tar; }
check_unpacked() { is_tree unpacked; }
remove() { rm -rf unpacked; }
environment() { /usr/bin/python3 -m venv environment; environment/bin/pip list; }

dovecot_folders() {
  install -d -o nobody dovecot /run/bench-dovecot
  printf '%s\n' 'ssl = no' 'log_path = /dev/stderr' 'base_dir = /run/bench-dovecot' 'mail_fsync = always' \
    'mmap_disable = yes' "mail_location = maildir:$PWD/dovecot" >/run/bench-dovecot/conf
}
dovecot() {
  local admin=(as_nobody env USER=nobody HOME=/run/bench-dovecot doveadm -c /run/bench-dovecot/conf)
  for number in $(seq 50); do { printf 'Subject: %s\n\n' "$number"; head -c 8000 $tree/fs.h; } | "${admin[@]}" save; done
  "${admin[@]}" flags add '\Seen' all
  [ "$("${admin[@]}" fetch text all | grep -c '^Subject: ')" = 50 ]
  "${admin[@]}" expunge mailbox INBOX all
}
cyrus() { /usr/bin/python3 "$(dirname "$0")/cyrus.py" "$@"; }

"$@"
