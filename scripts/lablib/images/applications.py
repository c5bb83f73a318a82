"""Images of databases, WordPress and a log collector, for `scripts/lab image`. Pure.

Each but Patroni's takes the ports, folders and chief environment variables of the well-known image
of its name.
"""

from typing import Final

from lablib.images.recipes import PATH, RECIPES, Recipe
from lablib.images.rootfs import Rootfs

_ENTRYPOINT: Final = "usr/local/bin/docker-entrypoint.sh"

_POSTGRES: Final = """\
#!/bin/bash
set -eu
[[ $1 != -* ]] || set -- postgres "$@"
[ "$1" = postgres ] || exec "$@"
if [ "$(id -u)" = 0 ]; then
  mkdir -p "$PGDATA"
  chown postgres:postgres "$PGDATA"
  chmod 700 "$PGDATA"
  exec setpriv --reuid postgres --regid postgres --clear-groups "$0" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  user=${POSTGRES_USER:-postgres}
  database=${POSTGRES_DB:-$user}
  : "${POSTGRES_PASSWORD:?a new database needs it}"
  initdb --username="$user" --auth=trust --pwfile=<(printf '%s\\n' "$POSTGRES_PASSWORD")
  echo "host all all all scram-sha-256" >> "$PGDATA/pg_hba.conf"
  echo "listen_addresses = '*'" >> "$PGDATA/postgresql.conf"
  [ "$database" = postgres ] ||
    printf 'CREATE DATABASE "%s"\\n' "${database//\\"/\\"\\"}" | postgres --single postgres
fi
exec "$@"
"""

_MARIADB: Final = """\
#!/bin/bash
set -eu
[[ $1 != -* ]] || set -- mariadbd "$@"
[ "$1" = mariadbd ] || exec "$@"
# The variable MARIADB_$1 or MYSQL_$1, quoted for SQL by $2; nothing if neither is set.
setting() {
  local new=MARIADB_$1 old=MYSQL_$1
  local value=${!new:-${!old:-}}
  [ -z "$value" ] || printf '%s' "$2${value//"$2"/"$2$2"}$2"
}
[ "$(id -u)" != 0 ] || chown mysql:mysql /var/lib/mysql
if [ ! -d /var/lib/mysql/mysql ]; then
  root=$(setting ROOT_PASSWORD "'") database=$(setting DATABASE '`')
  user=$(setting USER "'") password=$(setting PASSWORD "'")
  : "${root:?a new database needs MARIADB_ROOT_PASSWORD}"
  mariadb-install-db --rpm --skip-test-db --skip-name-resolve --cross-bootstrap
  {
    printf '%s;\\n' "SET sql_mode = NO_BACKSLASH_ESCAPES" "FLUSH PRIVILEGES" \\
      "GRANT ALL ON *.* TO root IDENTIFIED BY $root WITH GRANT OPTION"
    [ -z "$database" ] || printf '%s;\\n' "CREATE DATABASE $database"
    [ -z "$user" ] || printf '%s;\\n' "CREATE USER $user IDENTIFIED BY $password"
    [ -z "$user" ] || [ -z "$database" ] || printf '%s;\\n' "GRANT ALL ON $database.* TO $user"
  } | mariadbd --bootstrap
fi
exec "$@"
"""
_MY_CNF: Final = """\
[mariadbd]
user = mysql
datadir = /var/lib/mysql
skip-name-resolve
!includedir /etc/mysql/conf.d/
"""

_WORDPRESS: Final = """\
#!/bin/bash
set -eu
if [ "$1" = php ] && [ ! -e wp-config.php ]; then
  cp -rL /usr/share/wordpress/. .
  cp /etc/wordpress/wp-config.php .
fi
exec "$@"
"""
_WP_CONFIG: Final = """\
<?php
foreach (['HOST' => 'mysql', 'NAME' => 'wordpress', 'USER' => 'root', 'PASSWORD' => ''] as $key => $default) {
    define("DB_$key", getenv("WORDPRESS_DB_$key") ?: $default);
}
define('WP_HTTP_BLOCK_EXTERNAL', true);  // the lab has no way out
$table_prefix = getenv('WORDPRESS_TABLE_PREFIX') ?: 'wp_';
require_once ABSPATH . 'wp-settings.php';
"""  # noqa: E501
_PHP_EXTENSIONS: Final = ("mysqlnd", "mysqli", "ctype", "iconv", "fileinfo", "tokenizer")
_PATRONI_NEEDS: Final = (
    "dateutil",
    "pkg-resources",
    "psutil",
    "psycopg2",
    "six",
    "urllib3",
    "yaml",
)

_RSYSLOG: Final = """\
global(workDirectory="/var/spool/rsyslog")
module(load="imfile" mode="inotify")
input(type="imfile" file="/var/log/containers/*.log" tag="pod" addMetadata="on")
template(name="line" type="string" string="%$!metadata!filename% %msg%\\n")
action(type="omfile" file="/var/spool/rsyslog/pods.log" template="line")
"""


def _database(tree: Rootfs, user: str, entrypoint: str, *writable: str) -> None:
    tree.file("etc/passwd", f"root:x:0:0::/root:/bin/sh\n{user}:x:999:999::/:/bin/sh\n")
    tree.file("etc/group", f"root:x:0:\n{user}:x:999:\n")
    tree.file(_ENTRYPOINT, entrypoint, 0o755)
    for folder in writable:
        tree.directory(folder, 0o1777)


def _finish_postgres(tree: Rootfs) -> None:
    _database(tree, "postgres", _POSTGRES, "var/run/postgresql", "var/lib/postgresql")
    del tree.entries["usr/lib/postgresql/15/lib/llvmjit.so"]  # see debian.libraries


def _finish_patroni(tree: Rootfs) -> None:
    _finish_postgres(tree)
    tree.link("usr/bin/python3", "python3.11")


def _finish_mariadb(tree: Rootfs) -> None:
    _database(tree, "mysql", _MARIADB, "run/mysqld", "var/lib/mysql")
    tree.file("etc/mysql/my.cnf", _MY_CNF)
    tree.directory("etc/mysql/conf.d")


def _finish_wordpress(tree: Rootfs) -> None:
    for name in ("wp-config.php", "wp-includes/certificates/ca-bundle.crt"):
        tree.entries.pop(f"usr/share/wordpress/{name}", None)
    tree.file("etc/wordpress/wp-config.php", _WP_CONFIG)
    tree.file("etc/php/8.2/cli/php.ini", "".join(f"extension={e}\n" for e in _PHP_EXTENSIONS))
    tree.link("usr/bin/php", "php8.2")
    tree.file(_ENTRYPOINT, _WORDPRESS, 0o755)


def _finish_rsyslog(tree: Rootfs) -> None:
    tree.file("etc/rsyslog.conf", _RSYSLOG)


APPLICATIONS: Final = {
    "postgres": Recipe(
        repository="library/postgres",
        packages=("tzdata", "util-linux", "postgresql-client-15", "postgresql-15"),
        version_of="postgresql-15",
        finish=_finish_postgres,
        config={
            "Entrypoint": [f"/{_ENTRYPOINT}"],
            "Cmd": ["postgres"],
            "Env": [f"{PATH}:/usr/lib/postgresql/15/bin", "PGDATA=/var/lib/postgresql/data"],
            "StopSignal": "SIGINT",
        },
    ),
    "patroni": Recipe(
        repository="library/patroni",
        packages=(
            *next(each.packages for each in RECIPES if each.repository == "library/python"),
            *("tzdata", "util-linux", "postgresql-client-15", "postgresql-15", "patroni"),
            *(f"python3-{name}" for name in _PATRONI_NEEDS),
        ),
        version_of="patroni",
        finish=_finish_patroni,
        config={"Cmd": ["patroni"], "Env": [f"{PATH}:/usr/lib/postgresql/15/bin"]},
    ),
    "mariadb": Recipe(
        repository="library/mariadb",
        packages=("mariadb-client-core", "mariadb-server-core"),
        version_of="mariadb-server-core",
        finish=_finish_mariadb,
        config={"Entrypoint": [f"/{_ENTRYPOINT}"], "Cmd": ["mariadbd"], "Env": [PATH]},
    ),
    "wordpress": Recipe(
        repository="library/wordpress",
        packages=(
            *("tzdata", "php8.2-common", "php8.2-cli", "php8.2-mysql", "php-getid3"),
            *("wordpress", "wordpress-theme-twentytwentythree"),
        ),
        version_of="wordpress",
        finish=_finish_wordpress,
        config={
            "Entrypoint": [f"/{_ENTRYPOINT}"],
            "Cmd": ["php", "-S", "0.0.0.0:80"],
            "Env": [PATH, "PHP_CLI_SERVER_WORKERS=4"],
            "WorkingDir": "/var/www/html",
            "StopSignal": "SIGKILL",  # PHP's own server waits for workers that it does not stop
        },
    ),
    "rsyslog": Recipe(
        repository="library/rsyslog",
        packages=("rsyslog",),
        version_of="rsyslog",
        finish=_finish_rsyslog,
        config={"Cmd": ["rsyslogd", "-n", "-iNONE"], "Env": [PATH]},
    ),
}
