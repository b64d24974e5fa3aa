package session

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/binlogdump"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file has the statements by which a consumer learns about a keyspace's merged binlog.

// chooseBinlog returns the merged binlog that the session's statements and dumps are about. See
// binlogdump.Choose for the errors. A session that has selected a shard has none.
func (s *Session) chooseBinlog() (binlogdump.Log, error) {
	snap, scope := s.shared.Targets.Current(), s.back.Route.Scope
	if scope.Shard != "" {
		return binlogdump.Log{}, errcode.New(errcode.NoBinlog, "a single shard")
	}
	keyspace := ""
	if ks := snap.KeyspaceOf(scope.Database); ks != nil {
		keyspace = ks.Name
	}
	return binlogdump.Choose(snap.Binlogs, keyspace, s.user.account.Grants)
}

// binlogPosition returns the position that all statements report to this session: SHOW MASTER
// STATUS, @@gtid_executed and the like. describe returns the log as it is now.
func (s *Session) binlogPosition(log binlogdump.Log, describe describeFunc) (*binlogv1.Position, error) {
	if position := s.back.Tx.LogPosition(log.Keyspace); position != nil {
		return position, nil
	}
	stored, err := describe(log)
	return stored.GetEnd(), err
}

// describeFunc returns what a log has stored.
type describeFunc func(binlogdump.Log) (*binlogv1.DescribeResponse, error)

// catchUpTimeout is how long describeBinlog waits for a log that lags.
const catchUpTimeout = 2 * time.Second

// describeBinlog is the describeFunc that waits for a control node. Clients wait for a replica to
// reach the result, so it first lets the log catch up with the commits so far.
func (s *Session) describeBinlog(log binlogdump.Log) (*binlogv1.DescribeResponse, error) {
	ctx, cancel := context.WithTimeout(s.back.WaitContext(), catchUpTimeout)
	defer cancel()
	_, _ = s.shared.Binlogs.Locate(ctx, log, false) // an older end is still a valid position
	return s.shared.Binlogs.Describe(s.back.WaitContext(), log)
}

// describeOnce returns a describeFunc for one statement, whose values must agree with each other.
func describeOnce(describe describeFunc) describeFunc {
	var stored *binlogv1.DescribeResponse
	var err error
	return func(log binlogdump.Log) (*binlogv1.DescribeResponse, error) {
		if stored == nil && err == nil {
			stored, err = describe(log)
		}
		return stored, err
	}
}

// binlogVariable is Log.Variable with the values of the kinds Executed and Purged.
func (s *Session) binlogVariable(
	log binlogdump.Log, name string, describe describeFunc,
) (v binlogdump.Variable, ok bool, err error) {
	v, ok = log.Variable(name, s.shared.MariaDB)
	var transactions uint64
	switch {
	case ok && v.Kind == binlogdump.Executed:
		position, err := s.binlogPosition(log, describe)
		if err != nil {
			return v, true, err
		}
		transactions = position.GetTransactions()
	case ok && v.Kind == binlogdump.Purged:
		stored, err := describe(log)
		if err != nil {
			return v, true, err
		}
		transactions = stored.GetFiles()[0].GetTransactionsBefore()
	default:
		return v, ok, nil
	}
	return binlogdump.Variable{Kind: binlogdump.Text, Value: log.GTIDs(transactions, s.shared.MariaDB)}, true, nil
}

// binlogValues implements rewrite.Binlog for one statement.
type binlogValues struct {
	s        *Session
	describe describeFunc
}

// binlogValues returns rewrite.Values.Binlog.
func (s *Session) binlogValues() rewrite.Binlog {
	if len(s.shared.Targets.Current().Binlogs) == 0 && !s.isReplica() {
		return nil
	}
	return binlogValues{s, describeOnce(s.describeBinlog)}
}

// isReplica reports whether the client has begun the statements that precede a dump.
func (s *Session) isReplica() bool {
	variables := s.vars.User()
	return variables["master_binlog_checksum"] != "" || variables["source_binlog_checksum"] != ""
}

// chooseForReplica is chooseBinlog for a client that stops for good if it is told that there is no
// log.
func (s *Session) chooseForReplica() (binlogdump.Log, error) {
	pending := s.shared.Targets.PendingKeyspace() // this precedes the snapshot, which then has any other
	log, err := s.chooseBinlog()
	if err != nil && pending != "" {
		err = errcode.New(errcode.BinlogUnavailable, pending, "the gateway has not loaded the keyspace yet")
	}
	return log, err
}

// retriesOnlyNetworkErrors reports whether the client is taken for a replica. Before its dump, a
// replica stops after any other error, such as that of a shard without a primary.
func (s *Session) retriesOnlyNetworkErrors() bool {
	if len(s.shared.Targets.Current().Binlogs) == 0 {
		return false
	}
	// Its first statements precede those by which isReplica knows it.
	grants := s.user.account.Grants
	databases, seesAll := grants.Databases()
	if len(databases) == 0 && !seesAll {
		_, err := s.binlogToDump()
		return err == nil
	}
	return s.isReplica() || s.user.login.Attrs["_client_role"] == "binary_log_listener"
}

// Variable implements rewrite.Binlog.
func (b binlogValues) Variable(name string) (sql string, ok bool, err error) {
	s := b.s
	shardValue, isOfBinlog := binlogdump.Log{}.Variable(name, s.shared.MariaDB)
	if !isOfBinlog {
		return "", false, nil
	}
	log, err := s.chooseBinlog()
	// A replica would stop because gtid_mode is OFF, and so hide the actual reason.
	misleadsReplica := name == "gtid_mode" && s.isReplica()
	if misleadsReplica {
		log, err = s.chooseForReplica()
	}
	switch {
	case err == nil:
	case errcode.Has(err, errcode.AmbiguousBinlog), misleadsReplica:
		return "", true, err
	case shardValue.Kind == binlogdump.Executed && s.back.Route.Scope.Shard == "":
		return "''", true, nil
	default:
		return "", true, nil
	}

	v, _, err := s.binlogVariable(log, name, b.describe)
	switch {
	case v.Kind == binlogdump.Switch && v.Value == "ON":
		return "1", true, err
	case v.Kind == binlogdump.Switch:
		return "0", true, err
	case v.Kind == binlogdump.Unsigned && !strings.Contains(v.Value, "."):
		return "CAST(" + v.Value + " AS UNSIGNED)", true, err
	case v.Kind == binlogdump.Unsigned:
		return v.Value, true, err
	}
	return rewrite.String(v.Value), true, err
}

// GTIDPosition implements rewrite.Binlog.
func (b binlogValues) GTIDPosition(file, offset *string) (sql string, err error) {
	s := b.s
	log, err := s.chooseBinlog()
	switch {
	case s.back.Route.Scope.Shard != "":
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
	transactions, found, err := s.shared.Binlogs.TransactionsAt(s.back.WaitContext(), log, *file, at)
	if !found {
		return "NULL", err
	}
	return rewrite.String(log.GTIDPosition(transactions)), nil
}

// listingTimeout is how long SHOW VARIABLES without a filter waits for a control node.
const listingTimeout = time.Second

// shownBinlogVariables returns showVariablesSink.Binlog.
func (s *Session) shownBinlogVariables(st *parse.ShowStmt) func(name string) (*string, error) {
	log, err := s.chooseBinlog()
	if err != nil {
		return nil
	}
	// Drivers list all variables when they connect, which must not depend on a control node.
	listsAll := !st.HasLike && st.Where == nil
	describe := describeOnce(func(log binlogdump.Log) (*binlogv1.DescribeResponse, error) {
		if !listsAll {
			return s.describeBinlog(log)
		}
		ctx, cancel := context.WithTimeout(s.back.WaitContext(), listingTimeout)
		defer cancel()
		return s.shared.Binlogs.DescribeNow(ctx, log)
	})
	return func(name string) (*string, error) {
		v, ok, err := s.binlogVariable(log, name, describe)
		switch {
		case err != nil && listsAll:
			return nil, errOmitVariable
		case err != nil || !ok:
			return nil, err
		}
		return &v.Value, nil
	}
}

// showReplication runs a statement for which isReplicationShow is true.
func (s *Session) showReplication(st *parse.ShowStmt, sql []byte) error {
	kind := showKind(st)
	log, err := s.chooseBinlog()
	asksForSource := strings.HasSuffix(kind, " STATUS") && !isBinlogStatus(kind)
	if asksForSource || errcode.Has(err, errcode.NoBinlog) && kind != "BINLOG EVENTS" {
		return s.sendTextResult(localShow(st, nil))
	}
	if err != nil {
		return s.fail(err)
	}
	var result *textResult
	switch {
	case kind == "BINLOG EVENTS":
		return s.showBinlogEvents(log, st, sql)
	case isBinlogStatus(kind):
		result, err = s.binlogStatus(log)
	case strings.HasSuffix(kind, " LOGS"):
		result, err = s.binlogFiles(log)
	default:
		result = s.registeredReplicas(log, kind)
	}
	if err != nil {
		return s.fail(err)
	}
	return s.sendTextResult(result)
}

func isBinlogStatus(kind string) bool {
	return kind == "MASTER STATUS" || kind == "BINARY LOG STATUS" || kind == "BINLOG STATUS"
}

func binlogStatusColumns() []string {
	return []string{"File", "Position", "Binlog_Do_DB", "Binlog_Ignore_DB"}
}

func (s *Session) binlogStatus(log binlogdump.Log) (*textResult, error) {
	position, err := s.binlogPosition(log, s.describeBinlog)
	if err != nil {
		return nil, err
	}
	columns := binlogStatusColumns()
	row := []string{mergedlog.FileName(position.GetFile()), fmt.Sprint(position.GetOffset()), "", ""}
	if !s.shared.MariaDB {
		columns = append(columns, "Executed_Gtid_Set")
		row = append(row, log.GTIDSet(position.GetTransactions()))
	}
	result := newTextResult(columns, row)
	result.Big = []int{1}
	return result, nil
}

func (s *Session) binlogFiles(log binlogdump.Log) (*textResult, error) {
	stored, err := s.describeBinlog(log)
	if err != nil {
		return nil, err
	}
	columns := []string{"Log_name", "File_size", "Encrypted"}
	if s.shared.MariaDB {
		columns = columns[:2]
	}
	var rows [][]string
	for _, file := range stored.GetFiles() {
		row := []string{mergedlog.FileName(file.GetNumber()), fmt.Sprint(file.GetSize()), "No"}
		rows = append(rows, row[:len(columns)])
	}
	result := newTextResult(columns, rows...)
	result.Big = []int{1}
	return result, nil
}

// registeredReplicas returns the result of SHOW SLAVE HOSTS or SHOW REPLICAS for this gateway.
func (s *Session) registeredReplicas(log binlogdump.Log, kind string) *textResult {
	columns := []string{"Server_id", "Host", "Port", "Master_id", "Slave_UUID"}
	if s.shared.MariaDB {
		columns = columns[:4]
	} else if kind == "REPLICAS" {
		columns = []string{"Server_Id", "Host", "Port", "Source_Id", "Replica_UUID"}
	}
	var rows [][]string
	for _, c := range s.shared.Consumers.Registered(log.Keyspace) {
		r := c.Registration
		row := []string{
			fmt.Sprint(r.ServerID), strings.ToValidUTF8(r.Host, "?"), fmt.Sprint(r.Port),
			fmt.Sprint(log.Record.GetServerId()), c.UUID,
		}
		rows = append(rows, row[:len(columns)])
	}
	result := newTextResult(columns, rows...)
	result.Numeric = []int{0, 2, 3}
	return result
}

// showBinlogEvents runs SHOW BINLOG EVENTS. It streams the rows, because a file can be large.
func (s *Session) showBinlogEvents(log binlogdump.Log, st *parse.ShowStmt, sql []byte) error {
	// The rows have the DDL of all databases. MariaDB shows it to those who monitor, and MySQL not.
	if !s.shared.MariaDB && !s.mayDump(log) {
		return s.fail(errcode.New(errcode.PrivilegeNeeded, grant.ReplicationSlave.String()))
	}
	var offset, skip uint64
	count := uint64(math.MaxUint64)
	number := func(e parse.Expr) uint64 { return parseUint(e.Range().Text(sql)) }
	if st.Position != nil {
		offset = number(st.Position)
	}
	if st.Limit != nil && st.Limit.Count != nil {
		count = number(st.Limit.Count)
	}
	if st.Limit != nil && st.Limit.Offset != nil {
		skip = number(st.Limit.Offset)
	}

	header := textResult{
		Names:   []string{"Log_name", "Pos", "Event_type", "Server_id", "End_log_pos", "Info"},
		Numeric: []int{3}, Big: []int{1, 4},
	}
	out := s.resp.Rows(s.stmt.binary, s.stmt.more)
	var writeErr error
	err := s.shared.Binlogs.List(s.back.WaitContext(), log, st.File, offset, &s.back.Memory,
		func(e binlogdump.Listed) bool {
			if skip > 0 {
				skip--
				return true
			}
			if writeErr = out.Columns(header.columns()); writeErr != nil || count == 0 {
				return false
			}
			writeErr = out.Row([][]byte{
				[]byte(e.File), fmt.Append(nil, e.Start), []byte(e.Type), fmt.Append(nil, e.Server),
				fmt.Append(nil, e.End), append([]byte{}, e.Info...),
			})
			return writeErr == nil && out.Count() < count
		})
	if writeErr != nil {
		return writeErr
	}
	if err != nil {
		return s.fail(err)
	}
	if err := out.Columns(header.columns()); err != nil { // in case there was no row
		return err
	}
	s.last.setResultSet(out.Count())
	return out.Finish(wire.OK{}, s.stmt.more)
}

// setsPurgedGTIDs recognizes mysqldump's SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ '...'. The parser
// does not join strings across the end of a comment.
func setsPurgedGTIDs(sql []byte, mode parse.Mode) bool {
	tokens := parse.Lexemes(sql, mode)
	start := []string{"SET", "@@", "GLOBAL", ".", "GTID_PURGED", "="}
	return tokens.Starts(start...) && len(tokens) == len(start)+2
}
