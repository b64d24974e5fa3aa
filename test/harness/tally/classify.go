package tally

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// GatewayAccount is the gateways' own account, as credentials.Generate names it. Users' statements
// run under accounts that start with flavor.AccountPrefix.
const GatewayAccount = "pelorus_app"

// entry is a row of mysql.general_log.
type entry struct {
	connection              uint64
	userHost, command, text string
}

// account returns the name with which the connection logged in.
func (e entry) account() string {
	// A login is logged before the session has an account. Its text starts with NAME@HOST.
	if e.isLogin() {
		name, _, _ := strings.Cut(e.text, "@")
		return name
	}
	// The form is "EFFECTIVE[LOGIN] @ HOST [ADDRESS]".
	_, rest, _ := strings.Cut(e.userHost, "[")
	name, _, _ := strings.Cut(rest, "]")
	return name
}

func (e entry) isLogin() bool { return e.command == "Connect" || e.command == "Change user" }

// gatewayWork selects and classifies the entries of gateways.
func gatewayWork(entries []entry, mariaDB bool) (w Work) {
	connections := map[uint64]*classifier{}
	for _, e := range entries {
		account := e.account()
		if account != GatewayAccount && !strings.HasPrefix(account, flavor.AccountPrefix) {
			continue
		}
		c := connections[e.connection]
		if c == nil {
			c = &classifier{mariaDB: mariaDB}
			connections[e.connection] = c
		}
		if e.isLogin() {
			w.Logins++
			c.awaitsSettings = true
		}
		if e.command != "Query" && e.command != "Execute" {
			continue
		}
		s := Statement{Kind: c.kind(account, e.text), Connection: e.connection, Account: account, SQL: e.text}
		w.Statements = append(w.Statements, s)
	}
	return w
}

// classifier finds the kinds of one connection's statements, which it must get in order.
type classifier struct {
	mariaDB        bool
	awaitsSettings bool // the connection has just logged in
}

func (c *classifier) kind(account, text string) Kind {
	words := parse.Lexemes([]byte(text), parse.Mode{MariaDB: c.mariaDB, Version: parse.AnyVersion})
	if checksConnection(text, words) {
		return Setup
	}
	// The pool applies the settings after a login or a reset. Servers do not log a reset, but the
	// settings of a pooled connection start with its character set.
	appliesSettings := c.awaitsSettings && words.Is("SET") || words.Starts("SET", "NAMES")
	c.awaitsSettings = false
	switch {
	case appliesSettings:
		return Setup
	case account == flavor.ClusterPeerAccount, account == flavor.KeyspacePeerAccount:
		return Background // only the agents of other shards log in with these
	case account == GatewayAccount:
		return ownKind(text, words)
	}
	return Foreground
}

// checksConnection recognizes the queries that a pool sends once on each connection: whether the
// socket leads to the right server, whether that server has room, whether it is writable, what its
// default sql_mode is, and which vschemas it requires. A pool repeats the count of connections
// while it uses a busy server.
func checksConnection(text string, words parse.Cursor) bool {
	readsGlobal := func(name string) bool { return words.Starts("SELECT", "@@", "GLOBAL", ".", name, "LIMIT") }
	countsConnections := readsGlobal("MAX_CONNECTIONS") || text == "SHOW GLOBAL STATUS LIKE 'Threads_connected'"
	readsMode := text == "SELECT CAST(@@SESSION.sql_mode AS BINARY) LIMIT 1"
	checksServer := words.Starts("SELECT", "@@", "PORT") || readsGlobal("READ_ONLY") || readsMode
	return checksServer || countsConnections || strings.HasPrefix(text, "CALL "+gatewayfence.ReadProcedure)
}

// ownKind classifies a statement of the gateway's own account. That account also does foreground
// work: it writes redo records, counters and index entries, and signals commit decisions.
func ownKind(text string, words parse.Cursor) Kind {
	names := func(name string) bool {
		return slices.ContainsFunc(words, func(x parse.Lexeme) bool { return strings.EqualFold(x.Name, name) })
	}
	switch {
	// The deadlock detector marks its statements, so that other gateways find them.
	case strings.HasPrefix(text, "/* pelorus waits "):
		return Background
	case words.Is("SHOW"), names("information_schema"), names("performance_schema"):
		return Background
	case text == stamp.ClockSQL, names(flavor.Sidecar) && names("event_queue"):
		return Background
	// The catalog's reader prepares a new connection, whose login can precede the measurement.
	case words.Is("SET") && names("sql_quote_show_create"):
		return Background
	case words.Is("SELECT") && names(flavor.Sidecar) && words.Has("UUID_SHORT"):
		return Probe
	// The stall detector and the tracker of replicas read GTID positions.
	case words.Is("SELECT") && words.Has("READ_ONLY", "WAIT_FOR_EXECUTED_GTID_SET", "MASTER_GTID_WAIT"):
		return Background
	case words.Is("DELETE") && names(flavor.Sidecar) && names("decision"):
		return Background
	// An agent's resolver polls for old records and decisions with the gateways' account.
	case words.Is("SELECT") && names(flavor.Sidecar) && names("created_at"):
		return Background
	// It also prepares its connections, and deletes old receipts.
	case text == move.BypassWriteBlockSQL:
		return Setup
	case words.Starts("(", "SELECT", "SERVER_ID") && names("receipt"), words.Is("DELETE") && names("receipt"):
		return Background
	// A gateway inserts a peer marker on each shard once an hour.
	case words.Starts("INSERT", "IGNORE") && names(flavor.Sidecar) && names("decision"):
		return Background
	// Each signal of a decision releases a ticket. Without one, DO only tests a login or takes the
	// first tickets of a signal connection.
	case words.Is("DO") && !words.Has("RELEASE_LOCK"):
		return Setup
	}
	return Foreground
}
