package binlogdump

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// View is what one session learns about the merged binlogs before it asks for a dump: which log it
// gets, and that log's position and variables. It is not safe for concurrent use.
type View struct {
	logs    *Client
	meta    *meta.Client
	back    *backend.Backend
	vars    *variables.Variables
	mariaDB bool
}

// NewView returns the view of a session. mariaDB is the flavor that the gateway announces.
func NewView(logs *Client, client *meta.Client, back *backend.Backend, vars *variables.Variables, mariaDB bool) *View {
	return &View{logs: logs, meta: client, back: back, vars: vars, mariaDB: mariaDB}
}

// Choose returns the merged binlog that the session's statements and dumps are about. See the
// function Choose for the errors. A session that has selected a shard has none.
func (view *View) Choose() (Log, error) {
	snap, scope := view.meta.Targets.Current(), view.back.Route.Scope
	if scope.Shard != "" {
		return Log{}, errcode.New(errcode.NoBinlog, "a single shard")
	}
	keyspace := ""
	if ks := snap.KeyspaceOf(scope.Database); ks != nil {
		keyspace = ks.Name
	}
	return Choose(snap.Binlogs, keyspace, view.meta.Grants())
}

// Position returns the position that all statements report to this session: SHOW MASTER
// STATUS, @@gtid_executed and the like. describe returns the log as it is now.
func (view *View) Position(log Log, describe DescribeFunc) (*binlogv1.Position, error) {
	if position := view.back.Tx.LogPosition(log.Keyspace); position != nil {
		return position, nil
	}
	stored, err := describe(log)
	return stored.GetEnd(), err
}

// DescribeFunc returns what a log has stored.
type DescribeFunc func(Log) (*binlogv1.DescribeResponse, error)

// catchUpTimeout is how long Describe waits for a log that lags.
const catchUpTimeout = 2 * time.Second

// Describe is the DescribeFunc that waits for a control node. Clients wait for a replica to
// reach the result, so it first lets the log catch up with the commits so far.
func (view *View) Describe(log Log) (*binlogv1.DescribeResponse, error) {
	ctx, cancel := context.WithTimeout(view.back.WaitContext(), catchUpTimeout)
	defer cancel()
	_, _ = view.logs.Locate(ctx, log, false) // an older end is still a valid position
	return view.logs.Describe(view.back.WaitContext(), log)
}

// DescribeOnce returns a DescribeFunc for one statement, whose values must agree with each other.
func DescribeOnce(describe DescribeFunc) DescribeFunc {
	var stored *binlogv1.DescribeResponse
	var err error
	return func(log Log) (*binlogv1.DescribeResponse, error) {
		if stored == nil && err == nil {
			stored, err = describe(log)
		}
		return stored, err
	}
}

// Variable is Log.Variable with the values of the kinds Executed and Purged.
func (view *View) Variable(
	log Log, name string, describe DescribeFunc,
) (v Variable, ok bool, err error) {
	v, ok = log.Variable(name, view.mariaDB)
	var transactions uint64
	switch {
	case ok && v.Kind == Executed:
		position, err := view.Position(log, describe)
		if err != nil {
			return v, true, err
		}
		transactions = position.GetTransactions()
	case ok && v.Kind == Purged:
		stored, err := describe(log)
		if err != nil {
			return v, true, err
		}
		transactions = stored.GetFiles()[0].GetTransactionsBefore()
	default:
		return v, ok, nil
	}
	return Variable{Kind: Text, Value: log.GTIDs(transactions, view.mariaDB)}, true, nil
}

// binlogValues implements rewrite.Binlog for one statement.
type binlogValues struct {
	view     *View
	describe DescribeFunc
}

// Values returns rewrite.Values.Binlog.
func (view *View) Values() rewrite.Binlog {
	if len(view.meta.Targets.Current().Binlogs) == 0 && !view.isReplica() {
		return nil
	}
	return binlogValues{view, DescribeOnce(view.Describe)}
}

// isReplica reports whether the client has begun the statements that precede a dump.
func (view *View) isReplica() bool {
	set := view.vars.User()
	return set["master_binlog_checksum"] != "" || set["source_binlog_checksum"] != ""
}

// chooseForReplica is Choose for a client that stops for good if it is told that there is no
// log.
func (view *View) chooseForReplica() (Log, error) {
	pending := view.meta.Targets.PendingKeyspace() // this precedes the snapshot, which then has any other
	log, err := view.Choose()
	if err != nil && pending != "" {
		err = errcode.New(errcode.BinlogUnavailable, pending, "the gateway has not loaded the keyspace yet")
	}
	return log, err
}

// RetriesOnlyNetworkErrors reports whether the client is taken for a replica. Before its dump, a
// replica stops after any other error, such as that of a shard without a primary.
func (view *View) RetriesOnlyNetworkErrors() bool {
	if len(view.meta.Targets.Current().Binlogs) == 0 {
		return false
	}
	// Its first statements precede those by which isReplica knows it.
	grants := view.meta.Grants()
	databases, seesAll := grants.Databases()
	if len(databases) == 0 && !seesAll {
		_, err := view.ChooseForDump()
		return err == nil
	}
	return view.isReplica() || view.meta.User.Login().Attrs["_client_role"] == "binary_log_listener"
}

// Variable implements rewrite.Binlog.
func (b binlogValues) Variable(name string) (sql string, ok bool, err error) {
	view := b.view
	shardValue, isOfBinlog := Log{}.Variable(name, view.mariaDB)
	if !isOfBinlog {
		return "", false, nil
	}
	log, err := view.Choose()
	// A replica would stop because gtid_mode is OFF, and so hide the actual reason.
	misleadsReplica := name == "gtid_mode" && view.isReplica()
	if misleadsReplica {
		log, err = view.chooseForReplica()
	}
	switch {
	case err == nil:
	case errcode.Has(err, errcode.AmbiguousBinlog), misleadsReplica:
		return "", true, err
	case shardValue.Kind == Executed && view.back.Route.Scope.Shard == "":
		return "''", true, nil
	default:
		return "", true, nil
	}

	v, _, err := view.Variable(log, name, b.describe)
	switch {
	case v.Kind == Switch && v.Value == "ON":
		return "1", true, err
	case v.Kind == Switch:
		return "0", true, err
	case v.Kind == Unsigned && !strings.Contains(v.Value, "."):
		return "CAST(" + v.Value + " AS UNSIGNED)", true, err
	case v.Kind == Unsigned:
		return v.Value, true, err
	}
	return rewrite.String(v.Value), true, err
}

// GTIDPosition implements rewrite.Binlog.
func (b binlogValues) GTIDPosition(file, offset *string) (sql string, err error) {
	view := b.view
	log, err := view.Choose()
	switch {
	case view.back.Route.Scope.Shard != "":
		return "", nil
	case errcode.Has(err, errcode.AmbiguousBinlog):
		return "", err
	case err != nil: // a shard would look into its own binlog
		return "NULL", nil
	case file == nil || offset == nil:
		return "", errcode.New(errcode.Unsupported, "BINLOG_GTID_POS of an expression",
			"pass constants or user variables")
	}
	at, err := strconv.ParseUint(*offset, 10, 64)
	if err != nil {
		return "NULL", nil
	}
	transactions, found, err := view.logs.TransactionsAt(view.back.WaitContext(), log, *file, at)
	if !found {
		return "NULL", err
	}
	return rewrite.String(log.GTIDPosition(transactions)), nil
}

// MayDump reports whether the user may read the events of a log.
func (view *View) MayDump(log Log) bool {
	return view.meta.Grants().On(log.Keyspace, "").Has(grant.ReplicationSlave)
}

// ChooseForDump is chooseForReplica, but requires the privilege to read the events.
func (view *View) ChooseForDump() (Log, error) {
	log, err := view.chooseForReplica()
	if errcode.Has(err, errcode.PrivilegeNeeded) || err == nil && !view.MayDump(log) {
		err = errcode.New(errcode.PrivilegeNeeded, grant.ReplicationSlave.String())
	}
	return log, err
}
