package show

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// showContext is the input for SHOW statements that describe the whole cluster, which the gateway
// answers without querying a server. Clients, Pools and Plans are called only when needed.
type showContext struct {
	Snapshot *discovery.Snapshot
	Database string // current database; "" if none
	Grants   grant.Set
	Warnings []backend.Warning          // from the last statement
	Visible  func(database string) bool // filters databases for the user; nil allows all
	Clients  func() []clients.Info
	Pools    func() map[string]pool.Stats // by server
	Plans    func() int                   // number of cached plans
	// ListsMySQL adds the database mysql; see isMysqldump.
	ListsMySQL bool
}

// Kind returns the keywords of a SHOW statement in upper case, separated by single spaces.
func Kind(st *parse.ShowStmt) string {
	return strings.ToUpper(strings.Join(strings.Fields(st.What), " "))
}

// IsLocal reports whether showHandlers or Replication handles st.
func IsLocal(st *parse.ShowStmt) bool {
	_, ok := showHandlers[Kind(st)]
	return ok || IsReplication(Kind(st))
}

// showHandlers maps the result of Kind to its handler. It is read-only.
var showHandlers = map[string]func(st *parse.ShowStmt, f *showContext) *Result{
	"DATABASES": showDatabases, "SCHEMAS": showDatabases, "KEYSPACES": showDatabases,
	"WARNINGS": func(_ *parse.ShowStmt, f *showContext) *Result { return showWarnings(f.Warnings) },
	"ERRORS":   func(_ *parse.ShowStmt, f *showContext) *Result { return showWarnings(OnlyErrors(f.Warnings)) },
	"COUNT(*) WARNINGS": func(_ *parse.ShowStmt, f *showContext) *Result {
		return SingleColumn("@@session.warning_count", strconv.Itoa(len(f.Warnings)))
	},
	"COUNT(*) ERRORS": func(_ *parse.ShowStmt, f *showContext) *Result {
		return SingleColumn("@@session.error_count", strconv.Itoa(len(OnlyErrors(f.Warnings))))
	},
	"PROCESSLIST": func(_ *parse.ShowStmt, f *showContext) *Result {
		return showProcesslist(f.Clients(), 100)
	},
	"FULL PROCESSLIST":  func(_ *parse.ShowStmt, f *showContext) *Result { return showProcesslist(f.Clients(), 0) },
	"VSCHEMA TABLES":    showVSchemaTables,
	"VSCHEMA VINDEXES":  showVindexes,
	"PELORUS KEYSPACES": showKeyspaces,
	"PELORUS SHARDS":    showShards,
	"PELORUS TABLETS":   showTablets,
	"PELORUS DRIFT":     showDrift,
	"PELORUS POOLS":     showPools,
	"PELORUS PLANS": func(_ *parse.ShowStmt, f *showContext) *Result {
		return SingleColumn("Plans", strconv.Itoa(f.Plans()))
	},
}

// IsReplication reports whether a SHOW statement is about binlogs or replication.
func IsReplication(what string) bool {
	switch what {
	case "MASTER STATUS", "BINARY LOG STATUS", "BINARY LOGS", "MASTER LOGS", "SLAVE STATUS", "REPLICA STATUS",
		"ALL SLAVES STATUS", "SLAVE HOSTS", "REPLICAS", "BINLOG STATUS", "BINLOG EVENTS", "REPLICA HOSTS",
		"ALL REPLICAS STATUS":
		return true
	}
	return false
}

// localShow returns the result of a statement for which IsLocal is true, in a cluster without a
// merged binlog.
func localShow(st *parse.ShowStmt, f *showContext) *Result {
	if show := showHandlers[Kind(st)]; show != nil {
		return show(st, f)
	}
	// A statement about replication gets no rows, as from a server that has no binlog.
	return NewResult(binlogStatusColumns())
}

func showDatabases(st *parse.ShowStmt, f *showContext) *Result {
	// No user has a privilege on mysql or sys, and tools would try to dump them.
	isDropped := func(name string) bool { return meta.LiveDatabase(f.Snapshot, name) == nil }
	names := append(slices.DeleteFunc(f.databases(), isDropped), "information_schema", "performance_schema")
	if f.ListsMySQL {
		names = append(names, "mysql")
	}
	slices.Sort(names)
	title := "Database"
	if st.HasLike {
		title += " (" + st.Like + ")"
		names = slices.DeleteFunc(names, func(n string) bool { return !value.Like(n, st.Like) })
	}
	return SingleColumn(title, names...)
}

// OnlyErrors returns the conditions that SHOW ERRORS lists.
func OnlyErrors(ws []backend.Warning) []backend.Warning {
	return slices.DeleteFunc(slices.Clone(ws), func(w backend.Warning) bool { return w.Level != "Error" })
}

func showWarnings(ws []backend.Warning) *Result {
	t := NewResult([]string{"Level", "Code", "Message"})
	for _, w := range ws {
		t.Rows = append(t.Rows, []Value{{Text: w.Level}, {Text: strconv.Itoa(int(w.Code))}, {Text: w.Text}})
	}
	return t
}

// showProcesslist truncates statement text to length characters; 0 means no limit.
func showProcesslist(list []clients.Info, length int) *Result {
	t := NewResult([]string{"Id", "User", "Host", "db", "Command", "Time", "State", "Info"})
	for _, c := range list {
		// The text is in another client's character set, and may be cut inside a character.
		state, text := "", []rune(strings.ToValidUTF8(c.Text, "?"))
		if length > 0 && len(text) > length {
			text = text[:length]
		}
		if c.Command != "Sleep" {
			state = "executing"
		}
		t.Rows = append(t.Rows, []Value{
			{Text: strconv.FormatUint(uint64(c.ID), 10)}, {Text: c.User}, {Text: c.Host},
			{Text: c.Database, Null: c.Database == ""}, {Text: c.Command},
			{Text: strconv.Itoa(int(c.Time.Seconds()))}, {Text: state}, {Text: string(text), Null: len(text) == 0},
		})
	}
	return t
}

// databases returns the names of the databases that the user sees.
func (f *showContext) databases() []string {
	isHidden := func(name string) bool { return f.Visible != nil && !f.Visible(name) }
	return slices.DeleteFunc(f.Snapshot.DatabaseNames(), isHidden)
}

// keyspaces returns the sorted names of the keyspaces in which the user sees a database.
func (f *showContext) keyspaces() (names []string) {
	for _, database := range f.databases() {
		names = append(names, f.Snapshot.KeyspaceOf(database).Name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// tables returns the tables of a vschema on which the user has a privilege.
func (f *showContext) tables(db *vschema.Database) []*vschema.Table {
	return slices.DeleteFunc(slices.Clone(db.Tables()), func(t *vschema.Table) bool {
		return f.Grants.On(db.Name, t.Name)&grant.TableLevel == 0
	})
}

func showVSchemaTables(_ *parse.ShowStmt, f *showContext) *Result {
	t := SingleColumn("Tables")
	if db := f.Snapshot.VSchema.Database(f.Database); db != nil {
		for _, x := range f.tables(db) {
			t.Rows = append(t.Rows, []Value{{Text: x.Name}})
		}
	}
	return t
}

func showVindexes(_ *parse.ShowStmt, f *showContext) *Result {
	var rows [][]string
	if db := f.Snapshot.VSchema.Database(f.Database); db != nil {
		for _, t := range f.tables(db) {
			for _, cv := range t.ColumnVindexes {
				rows = append(rows, []string{
					t.Name, strings.Join(cv.Columns, ", "), cv.Vindex.Name(), cv.Vindex.Type(),
				})
			}
		}
	}
	return NewResult([]string{"Table", "Columns", "Name", "Type"}, rows...)
}

func showKeyspaces(_ *parse.ShowStmt, f *showContext) *Result {
	var rows [][]string
	for _, n := range f.keyspaces() {
		rows = append(rows, []string{n, strconv.Itoa(len(f.Snapshot.Keyspaces[n].Shards))})
	}
	return NewResult([]string{"Keyspace", "Shards"}, rows...)
}

// servingShards returns the serving shards of the visible keyspaces, in order.
func servingShards(f *showContext) []*discovery.Shard {
	var all []*discovery.Shard
	for _, n := range f.keyspaces() {
		all = append(all, f.Snapshot.Keyspaces[n].Shards...)
	}
	return all
}

func showShards(_ *parse.ShowStmt, f *showContext) *Result {
	var rows [][]string
	for _, sh := range servingShards(f) {
		primary := cmp.Or(sh.Primary, &discovery.Endpoint{})
		rows = append(rows, []string{
			sh.Keyspace.Name, sh.Name, strconv.FormatUint(sh.Term, 10), primary.Alias, primary.Addr,
			strconv.Itoa(len(sh.Replicas)),
		})
	}
	return NewResult([]string{"Keyspace", "Shard", "Term", "Primary", "Address", "Replicas"}, rows...)
}

func showTablets(_ *parse.ShowStmt, f *showContext) *Result {
	var rows [][]string
	for _, sh := range servingShards(f) {
		if sh.Primary != nil {
			rows = append(rows, []string{sh.Primary.Alias, sh.Keyspace.Name, sh.Name, "primary", sh.Primary.Addr})
		}
		for _, r := range sh.Replicas {
			rows = append(rows, []string{r.Alias, sh.Keyspace.Name, sh.Name, r.Type, r.Addr})
		}
	}
	return NewResult([]string{"Alias", "Keyspace", "Shard", "Type", "Address"}, rows...)
}

func showPools(_ *parse.ShowStmt, f *showContext) *Result {
	var rows [][]string
	stats := f.Pools()
	for _, n := range slices.Sorted(maps.Keys(stats)) {
		st := stats[n]
		rows = append(rows, []string{n, strconv.Itoa(st.Open), strconv.Itoa(st.Idle), strconv.Itoa(st.Waiting),
			fmt.Sprint(st.Dials), fmt.Sprint(st.Resets), fmt.Sprint(st.Waits), fmt.Sprint(st.Timeouts)})
	}
	return NewResult([]string{"Server", "Open", "Idle", "Waiting", "Dials", "Resets", "Waits", "Timeouts"}, rows...)
}

// showDrift lists the objects that differ between shards.
func showDrift(_ *parse.ShowStmt, f *showContext) *Result {
	var rows [][]string
	for _, db := range f.Snapshot.Catalog.Databases() {
		if f.Visible != nil && !f.Visible(db.Name) {
			continue
		}
		for _, d := range db.Drifts() {
			// The differences reveal definitions, so the user needs some privilege on the object.
			if f.Grants.On(db.Name, d.Name)&grant.DatabaseLevel != 0 {
				rows = append(rows, []string{db.Name, d.Kind, d.Name, d.Detail})
			}
		}
	}
	return NewResult([]string{"Keyspace", "Type", "Name", "Difference"}, rows...)
}
