package session

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// resultNames replaces the servers' database names with the clients' in a result.
type resultNames struct {
	databases []rewrite.Database
	report    bool // the rows come from SHOW or table maintenance, and may contain the names
}

func renamed(db *discovery.Database) bool {
	return db != nil && db.DBName != db.Name && db.DBName != ""
}

func isReport(p *plan.Plan) bool { return p.Class == plan.Show || p.Class == plan.DDL }

// needsDecoding reports whether the response to a single-shard plan cannot be forwarded as it is.
func needsDecoding(snap *discovery.Snapshot, p *plan.Plan) bool {
	if p.Uses&props.ReturnsExpression != 0 { // see runReturning
		return true
	}
	// Forwarding replaces the database name in column definitions, but not in rows.
	return isReport(p) && p.Fast != nil && renamed(snap.Databases[p.Fast.Database])
}

func resultNamesOf(snap *discovery.Snapshot, p *plan.Plan) (n resultNames) {
	tables := p.Tables
	// A statement such as SHOW TABLES has a database but no tables.
	if p.Fast != nil {
		tables = []string{p.Fast.Database}
	}
	for _, table := range tables {
		if name, _, _ := strings.Cut(table, "."); renamed(snap.Databases[name]) {
			n.databases = append(n.databases, backend.DatabaseOf(snap.Databases[name]))
			n.report = isReport(p)
		}
	}
	return n
}

func (n resultNames) columns(cols []wire.Column) []wire.Column {
	for _, d := range n.databases {
		// The definitions belong to the caller.
		cols = slices.Clone(cols)
		for i := range cols {
			if cols[i].Schema == d.DBName {
				cols[i].Schema = d.Name
			}
			// The column of SHOW TABLES is named after the database, and may end with the LIKE
			// pattern.
			if rest, ok := strings.CutPrefix(cols[i].Name, "Tables_in_"+d.DBName); ok && n.report {
				cols[i].Name = "Tables_in_" + d.Name + rest
			}
		}
	}
	return cols
}

func (n resultNames) row(cols []wire.Column, values [][]byte) [][]byte {
	d := n.databases[0] // a report is about one database
	values = slices.Clone(values)
	from, to := value.Ident(d.DBName), value.Ident(d.Name)
	for i, v := range values {
		// Only these columns contain the database name. Elsewhere the same text would be data.
		switch name := cols[i].Name; {
		case len(v) == 0:
		case (name == "Db" || name == "Database") && string(v) == d.DBName,
			name == "Table" && bytes.HasPrefix(v, []byte(d.DBName+".")):
			values[i] = append([]byte(d.Name), v[len(d.DBName):]...)
		case name == "Create Database":
			values[i] = bytes.Replace(v, []byte(from), []byte(to), 1)
		case strings.HasPrefix(name, "Create "), strings.HasSuffix(name, "Statement"):
			values[i] = bytes.ReplaceAll(v, []byte(from+"."), []byte(to+"."))
		}
	}
	return values
}

// headerPatcher replaces the database name in the column definitions that begin a forwarded
// response. It reuses its buffers, and does nothing if the database has the same name on the
// servers.
type headerPatcher struct {
	database     rewrite.Database
	left         int // definitions still to come; -1 before the column count
	partial, out []byte
}

func (h *headerPatcher) reset(kind wire.ResponseKind) {
	h.left, h.partial = 0, h.partial[:0]
	hasColumns := kind == wire.ResponseQuery || kind == wire.ResponseCursor
	if hasColumns && h.database.DBName != h.database.Name && h.database.DBName != "" {
		h.left = -1
	}
}

// patch returns the bytes to send for the next chunk. It withholds an incomplete definition.
func (h *headerPatcher) patch(chunk []byte) []byte {
	if h.left == 0 {
		return chunk
	}
	const header, schemaAt = 4, 8 // the schema follows the length-encoded string "def"
	h.partial = append(h.partial, chunk...)
	h.out = h.out[:0]
	in, from, to := h.partial, h.database.DBName, h.database.Name
	for h.left != 0 && len(in) >= header {
		size := int(in[0]) | int(in[1])<<8 | int(in[2])<<16
		if len(in) < header+size {
			break
		}
		packet := in[:header+size]
		end := schemaAt + 1 + len(from) // of the schema, if it is the database
		in = in[len(packet):]
		h.left--
		// The first packet is the column count, unless the response is an OK or an error.
		if h.left < 0 {
			h.left = 0
			if size > 0 && size <= 3 && packet[header] != 0xff { // longer packets are not a count
				n, _ := wire.LenencInt(packet[header:])
				h.left = int(n)
			}
		} else if len(packet) > end && int(packet[schemaAt]) == len(from) && string(packet[schemaAt+1:end]) == from {
			// The packet keeps its sequence number, and gets a new length.
			size += len(to) - len(from)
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
