package show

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
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Replication runs a statement for which IsReplication is true, other than SHOW BINLOG EVENTS.
func (h *Handler) Replication(st *parse.ShowStmt) (*Result, error) {
	kind := Kind(st)
	log, err := h.binlog.Choose()
	asksForSource := strings.HasSuffix(kind, " STATUS") && !isBinlogStatus(kind)
	if asksForSource || errcode.Has(err, errcode.NoBinlog) {
		return localShow(st, nil), nil
	}
	if err != nil {
		return nil, err
	}
	switch {
	case isBinlogStatus(kind):
		return h.binlogStatus(log)
	case strings.HasSuffix(kind, " LOGS"):
		return h.binlogFiles(log)
	}
	return h.registeredReplicas(log, kind), nil
}

func isBinlogStatus(kind string) bool {
	return kind == "MASTER STATUS" || kind == "BINARY LOG STATUS" || kind == "BINLOG STATUS"
}

func binlogStatusColumns() []string {
	return []string{"File", "Position", "Binlog_Do_DB", "Binlog_Ignore_DB"}
}

func (h *Handler) binlogStatus(log binlogdump.Log) (*Result, error) {
	position, err := h.binlog.Position(log, h.binlog.Describe)
	if err != nil {
		return nil, err
	}
	columns := binlogStatusColumns()
	row := []string{mergedlog.FileName(position.GetFile()), fmt.Sprint(position.GetOffset()), "", ""}
	if !h.cfg.MariaDB {
		columns = append(columns, "Executed_Gtid_Set")
		row = append(row, log.GTIDSet(position.GetTransactions()))
	}
	result := NewResult(columns, row)
	result.Big = []int{1}
	return result, nil
}

func (h *Handler) binlogFiles(log binlogdump.Log) (*Result, error) {
	stored, err := h.binlog.Describe(log)
	if err != nil {
		return nil, err
	}
	columns := []string{"Log_name", "File_size", "Encrypted"}
	if h.cfg.MariaDB {
		columns = columns[:2]
	}
	var rows [][]string
	for _, file := range stored.GetFiles() {
		row := []string{mergedlog.FileName(file.GetNumber()), fmt.Sprint(file.GetSize()), "No"}
		rows = append(rows, row[:len(columns)])
	}
	result := NewResult(columns, rows...)
	result.Big = []int{1}
	return result, nil
}

// registeredReplicas returns the result of SHOW SLAVE HOSTS or SHOW REPLICAS for this gateway.
func (h *Handler) registeredReplicas(log binlogdump.Log, kind string) *Result {
	columns := []string{"Server_id", "Host", "Port", "Master_id", "Slave_UUID"}
	if h.cfg.MariaDB {
		columns = columns[:4]
	} else if kind == "REPLICAS" {
		columns = []string{"Server_Id", "Host", "Port", "Source_Id", "Replica_UUID"}
	}
	var rows [][]string
	for _, c := range h.cfg.Consumers.Registered(log.Keyspace) {
		r := c.Registration
		row := []string{
			fmt.Sprint(r.ServerID), strings.ToValidUTF8(r.Host, "?"), fmt.Sprint(r.Port),
			fmt.Sprint(log.Record.GetServerId()), c.UUID,
		}
		rows = append(rows, row[:len(columns)])
	}
	result := NewResult(columns, rows...)
	result.Numeric = []int{0, 2, 3}
	return result
}

// BinlogEvents runs SHOW BINLOG EVENTS. It streams the rows, because a file can be large.
// writeErr is an error of out, and err is one for the client.
func (h *Handler) BinlogEvents(st *parse.ShowStmt, sql []byte, out exec.Sink) (writeErr, err error) {
	log, err := h.binlog.Choose()
	if err != nil {
		return nil, err
	}
	// The rows have the DDL of all databases. MariaDB shows it to those who monitor, and MySQL not.
	if !h.cfg.MariaDB && !h.binlog.MayDump(log) {
		return nil, errcode.New(errcode.PrivilegeNeeded, grant.ReplicationSlave.String())
	}
	var offset, skip uint64
	count := uint64(math.MaxUint64)
	number := func(e parse.Expr) uint64 {
		n, _ := strconv.ParseUint(string(e.Range().Text(sql)), 10, 64) // anything but a number counts as 0
		return n
	}
	if st.Position != nil {
		offset = number(st.Position)
	}
	if st.Limit != nil && st.Limit.Count != nil {
		count = number(st.Limit.Count)
	}
	if st.Limit != nil && st.Limit.Offset != nil {
		skip = number(st.Limit.Offset)
	}

	header := Result{
		Names:   []string{"Log_name", "Pos", "Event_type", "Server_id", "End_log_pos", "Info"},
		Numeric: []int{3}, Big: []int{1, 4},
	}
	err = h.cfg.Binlogs.List(h.back.WaitContext(), log, st.File, offset, &h.back.Memory,
		func(e binlogdump.Listed) bool {
			if skip > 0 {
				skip--
				return true
			}
			if writeErr = out.Columns(header.Columns()); writeErr != nil || count == 0 {
				return false
			}
			writeErr = out.Row([][]byte{
				[]byte(e.File), fmt.Append(nil, e.Start), []byte(e.Type), fmt.Append(nil, e.Server),
				fmt.Append(nil, e.End), append([]byte{}, e.Info...),
			})
			count--
			return writeErr == nil && count > 0
		})
	if writeErr != nil || err != nil {
		return writeErr, err
	}
	return out.Columns(header.Columns()), nil // in case there was no row
}

// listingTimeout is how long SHOW VARIABLES without a filter waits for a control node.
const listingTimeout = time.Second

// BinlogVariables returns VariablesSink.Binlog.
func (h *Handler) BinlogVariables(st *parse.ShowStmt) func(name string) (*string, error) {
	log, err := h.binlog.Choose()
	if err != nil {
		return nil
	}
	// Drivers list all variables when they connect, which must not depend on a control node.
	listsAll := !st.HasLike && st.Where == nil
	describe := binlogdump.DescribeOnce(func(log binlogdump.Log) (*binlogv1.DescribeResponse, error) {
		if !listsAll {
			return h.binlog.Describe(log)
		}
		ctx, cancel := context.WithTimeout(h.back.WaitContext(), listingTimeout)
		defer cancel()
		return h.cfg.Binlogs.DescribeNow(ctx, log)
	})
	return func(name string) (*string, error) {
		v, ok, err := h.binlog.Variable(log, name, describe)
		switch {
		case err != nil && listsAll:
			return nil, errOmitVariable
		case err != nil || !ok:
			return nil, err
		}
		return &v.Value, nil
	}
}

// AsksSnapshotPosition reports whether stmt asks for MariaDB's position of the session's snapshot,
// while a merged binlog exists. An ordinary snapshot has none. With an empty result, mariadb-dump
// takes a read lock instead.
func (h *Handler) AsksSnapshotPosition(stmt parse.Statement) bool {
	x, ok := stmt.(*parse.ShowStmt)
	if !ok || !h.HidesShardPositions() {
		return false
	}
	pattern := strings.ToLower(strings.ReplaceAll(x.Like, `\`, ""))
	return Kind(x) == "STATUS" && strings.HasPrefix(pattern, "binlog_snapshot")
}

// HidesShardPositions reports whether the client could take a position in a shard's binlog for one
// in a merged binlog.
func (h *Handler) HidesShardPositions() bool {
	return h.back.Route.Scope.Shard == "" && len(h.meta.Targets.Current().Binlogs) > 0
}
