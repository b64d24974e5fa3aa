// Package show makes a cluster describe itself as one server. It answers the SHOW statements and
// system tables that no shard can answer, and edits the answers that come from one shard, such as
// that of SHOW CREATE TABLE. It returns rows, which package session encodes and sends.
package show

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/binlogdump"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/logins"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/plancache"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// Config is what the handlers of all sessions share.
type Config struct {
	Accounts  *logins.Directory
	Clients   *clients.Registry
	Plans     *plancache.Cache
	Insight   *insight.Cluster
	Binlogs   *binlogdump.Client
	Consumers *binlogdump.Consumers
	// Sealer opens the row values in the details of online schema changes.
	Sealer rowdata.Sealer
	// DefaultMode is the syntax of a session that has not set sql_mode.
	DefaultMode parse.Mode
	MariaDB     bool // announced flavor
}

// Session is what a Handler needs from its session.
type Session interface {
	// Env returns the session state that the planner needs.
	Env(snap *discovery.Snapshot) plan.Env
	// AddWarnings adds to the warnings of the running statement.
	AddWarnings(list []backend.Warning)
}

// Handler describes the cluster to one session, as far as its user may see it. It is not safe for
// concurrent use.
type Handler struct {
	cfg     Config
	session Session
	meta    *meta.Client
	back    *backend.Backend
	binlog  *binlogdump.View
}

// New returns the handler of a session.
func New(cfg Config, session Session, client *meta.Client, back *backend.Backend, binlog *binlogdump.View) *Handler {
	return &Handler{cfg: cfg, session: session, meta: client, back: back, binlog: binlog}
}

// Local returns the result of a statement for which IsLocal is true and IsReplication is false.
// warnings are those of the previous statement. The caller must apply WHERE and LIMIT.
func (h *Handler) Local(snap *discovery.Snapshot, st *parse.ShowStmt, warnings []backend.Warning) *Result {
	return localShow(st, &showContext{
		Snapshot: snap, Database: h.back.Route.Scope.Database, Grants: h.meta.Grants(), Warnings: warnings,
		Visible: h.back.Route.Visible, Plans: h.cfg.Plans.Len,
		Clients: h.visibleClients, ListsMySQL: h.isMysqldump(),
		Pools: func() map[string]pool.Stats {
			stats := map[string]pool.Stats{}
			for server, p := range h.meta.Targets.Pools() {
				stats[server] = p.Stats()
			}
			return stats
		},
	})
}

// isMysqldump reports whether the client is MySQL's mysqldump. With --all-databases, it puts off
// every database until it has dumped the one called mysql. If there is none, it dumps nothing and
// reports success. That client is therefore shown an empty one.
func (h *Handler) isMysqldump() bool {
	attributes := h.meta.User.Login().Attrs
	return attributes["program_name"] == "mysqldump" && attributes["_client_name"] == "libmysql"
}

// ListsSystemObjectsForDump reports whether mysqldump asks what its empty database has.
func (h *Handler) ListsSystemObjectsForDump(stmt parse.Statement) bool {
	x, ok := stmt.(*parse.ShowStmt)
	if !ok || h.back.Route.Scope.Database != "mysql" || !h.isMysqldump() {
		return false
	}
	return x.DB.Name == "" && (Kind(x) == "TABLES" || Kind(x) == "EVENTS")
}

// TableNameColumn returns the position of the table's name in the rows of a SHOW statement that
// lists tables, or of the trigger's name for SHOW TRIGGERS. ok is false for any other statement.
func TableNameColumn(stmt parse.Statement) (position int, ok bool) {
	switch st := stmt.(type) {
	case *parse.SetStmt: // MariaDB's SET STATEMENT ... FOR
		return TableNameColumn(st.Body)
	case *parse.ShowStmt:
		switch kind := Kind(st); {
		case kind == "OPEN TABLES", kind == "TABLE_STATISTICS", kind == "INDEX_STATISTICS":
			return 1, true // it follows the database
		case strings.HasSuffix(kind, "TABLES"), kind == "TABLE STATUS", strings.HasSuffix(kind, "TRIGGERS"):
			return 0, true
		}
	}
	return 0, false
}

// IsInternalObject reports whether a name is that of a shadow table or a trigger of an online
// schema change, or of a table that stores a global index. None is the client's to use or to dump.
func IsInternalObject(name string) bool {
	return strings.HasPrefix(name, reserved.HelperTablePrefix) ||
		reserved.IsIndexTable(name) ||
		move.IsReplaceTrigger(name)
}
