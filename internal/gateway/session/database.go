package session

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// resultNames replaces the servers' database names with the clients' in a result.
type resultNames struct {
	databases rewrite.Databases
	report    bool // the rows come from SHOW or table maintenance, and may contain the names
}

func isReport(p *plan.Plan) bool { return p.Class == plan.Show || p.Class == plan.DDL }

// needsDecoding reports whether the response to a single-shard plan cannot be forwarded as it is.
func needsDecoding(snap *discovery.Snapshot, p *plan.Plan) bool {
	if p.Uses&props.ReturnsExpression != 0 { // see runReturning
		return true
	}
	// Forwarding replaces the database name in column definitions, but not in rows.
	return isReport(p) && p.Fast != nil && len(resultNamesOf(snap, p).databases) > 0
}

func resultNamesOf(snap *discovery.Snapshot, p *plan.Plan) (n resultNames) {
	route, isRoute := p.Root.(*plan.Route)
	switch {
	// One server answers, and may name any of its databases.
	case p.Fast != nil:
		if ks := snap.KeyspaceOf(p.Fast.Database); ks != nil {
			n.databases = ks.Renamed
		}
	case isRoute && p.Class == plan.Show:
		n.add(snap, route.Dest.Databases)
	default:
		n.add(snap, p.Tables)
	}
	n.report = len(n.databases) > 0 && isReport(p)
	return n
}

// add adds the renamed ones among some databases, or among the databases of qualified tables.
func (n *resultNames) add(snap *discovery.Snapshot, names []string) {
	for _, qualified := range names {
		name, _, _ := strings.Cut(qualified, ".")
		if db := snap.Databases[name]; db != nil && db.DBName != db.Name && db.DBName != "" {
			n.databases = append(n.databases, rewrite.Database{Name: db.Name, DBName: db.DBName})
		}
	}
}

func (n resultNames) columns(cols []wire.Column) []wire.Column {
	if len(n.databases) == 0 {
		return cols
	}
	// The definitions belong to the caller.
	cols = slices.Clone(cols)
	for i := range cols {
		if name, ok := n.databases.ClientName([]byte(cols[i].Schema)); ok {
			cols[i].Schema = name
		}
		for _, d := range n.databases {
			// The column of SHOW TABLES is named after the database, and may end with the LIKE
			// pattern.
			rest, hasPrefix := strings.CutPrefix(cols[i].Name, "Tables_in_"+d.DBName)
			isWholeName := rest == "" || strings.HasPrefix(rest, " (")
			if n.report && hasPrefix && isWholeName {
				cols[i].Name = "Tables_in_" + d.Name + rest
				break
			}
		}
	}
	return cols
}

func (n resultNames) row(cols []wire.Column, original [][]byte) [][]byte {
	values := slices.Clone(original)
	for i, v := range values {
		// Only these columns contain a database name. Elsewhere the same text would be data.
		switch column := cols[i].Name; {
		case len(v) == 0:
		case column == "Db", column == "Database":
			if name, ok := n.databases.ClientName(v); ok {
				values[i] = []byte(name)
			}
		case column == "Table":
			dbName, table, isQualified := bytes.Cut(v, []byte("."))
			if name, ok := n.databases.ClientName(dbName); ok && isQualified {
				values[i] = append([]byte(name+"."), table...)
			}
		case column == "Create Database": // the column Database precedes it
			values[i] = bytes.Replace(v, []byte(value.Ident(string(original[0]))),
				[]byte(value.Ident(string(values[0]))), 1)
		case strings.HasPrefix(column, "Create "), strings.HasSuffix(column, "Statement"):
			for _, d := range n.databases {
				v = bytes.ReplaceAll(v, []byte(value.Ident(d.DBName)+"."), []byte(value.Ident(d.Name)+"."))
			}
			values[i] = v
		}
	}
	return values
}

// headerPatcher replaces the database name in the column definitions that begin a forwarded
// response. It reuses its buffers, and does nothing if all databases have the same names on the
// servers.
type headerPatcher struct {
	databases    rewrite.Databases
	left         int // definitions still to come; -1 before the column count
	partial, out []byte
}

func (h *headerPatcher) reset(kind wire.ResponseKind) {
	h.left, h.partial = 0, h.partial[:0]
	hasColumns := kind == wire.ResponseQuery || kind == wire.ResponseCursor
	if hasColumns && len(h.databases) > 0 {
		h.left = -1
	}
}

// patch returns the bytes to send for the next chunk. It withholds an incomplete definition.
func (h *headerPatcher) patch(chunk []byte) []byte {
	if h.left == 0 {
		return chunk
	}
	const header = 4
	h.partial = append(h.partial, chunk...)
	h.out = h.out[:0]
	in := h.partial
	for h.left != 0 && len(in) >= header {
		size := int(in[0]) | int(in[1])<<8 | int(in[2])<<16
		if len(in) < header+size {
			break
		}
		packet := in[:header+size]
		in = in[len(packet):]
		h.left--
		// The first packet is the column count, unless the response is an OK or an error.
		if h.left < 0 {
			h.left = 0
			if size > 0 && size <= 3 && packet[header] != 0xff { // longer packets are not a count
				n, _ := wire.LenencInt(packet[header:])
				h.left = int(n)
			}
		} else if to, end := h.renamedSchema(packet); to != "" {
			// The packet keeps its sequence number, and gets a new length.
			size += len(to) - (end - schemaAt - 1)
			h.out = append(append(h.out, byte(size), byte(size>>8), byte(size>>16)), packet[3:schemaAt]...)
			h.out = wire.AppendLenencString(h.out, to)
			packet = packet[end:]
		}
		h.out = append(h.out, packet...)
	}
	if h.left == 0 { // the rows follow, which pass unchanged
		h.out = append(h.out, in...)
		in = nil
	}
	h.partial = append(h.partial[:0], in...)
	return h.out
}

// schemaAt is the offset of the schema in a column definition. It follows the packet's header and
// the length-encoded string "def".
const schemaAt = 8

// renamedSchema returns the clients' name for the schema of a column definition and the offset at
// which the schema ends, or "" if it has no other name.
func (h *headerPatcher) renamedSchema(packet []byte) (name string, end int) {
	if len(packet) <= schemaAt {
		return "", 0
	}
	end = schemaAt + 1 + int(packet[schemaAt]) // a name has at most 192 bytes, so its length has one
	if len(packet) <= end {
		return "", 0
	}
	name, _ = h.databases.ClientName(packet[schemaAt+1 : end])
	return name, end
}

// checkNotDropped refuses a statement on a first database that was dropped. The planner still knows
// it, because statements without a database run there.
func checkNotDropped(snap *discovery.Snapshot, needs []plan.Need) error {
	for _, n := range needs {
		if db := snap.Databases[n.Database]; db != nil && db.IsDropped() {
			return errcode.New(errcode.NoSuchDatabase, n.Database)
		}
	}
	return nil
}

// unknownDatabase returns the error for using a table of a database that does not exist.
func unknownDatabase(database, table string, mariaDB bool) error {
	if mariaDB { // it reports the table, whereas MySQL reports the database
		return errcode.New(errcode.MissingTable, database, table)
	}
	return errcode.New(errcode.NoSuchDatabase, database)
}

// asMissingTable replaces a planning error about an unknown database with the result of
// unknownDatabase, if the statement expects an existing table there.
func (s *Session) asMissingTable(err error, stmt parse.Statement, needs []plan.Need) error {
	if !s.shared.MariaDB || !errcode.Has(err, errcode.NoSuchDatabase) {
		return err
	}
	x := sqlddl.Of(stmt)
	if x != nil && x.Verb == "DROP" { // under IF EXISTS, a missing table would not explain the error
		return err
	}
	for _, n := range needs {
		namesTable := n.Database != "" && n.Table != ""
		if !namesTable || meta.LiveDatabase(s.shared.Targets.Current(), n.Database) != nil {
			continue
		}
		// CREATE reports the database of its new table.
		if x != nil && x.Verb == "CREATE" && n.AnyOf&(grant.Create|grant.CreateView) != 0 {
			return err
		}
		return unknownDatabase(n.Database, n.Table, true)
	}
	return err
}

// visibleIn returns the value of plan.Env.Visible, which also hides the dropped first databases.
func (s *Session) visibleIn(snap *discovery.Snapshot) func(database string) bool {
	for _, ks := range snap.Keyspaces {
		if ks.First != nil && ks.First.IsDropped() {
			return func(database string) bool {
				db := snap.Databases[database]
				return s.sees(database) && (db == nil || !db.IsDropped())
			}
		}
	}
	return s.back.Route.Visible
}
