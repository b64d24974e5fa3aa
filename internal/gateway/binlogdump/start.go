package binlogdump

import (
	"encoding/hex"
	"math"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// selection is the part of the log that a dump sends.
type selection struct {
	// at is the start. If its file is 0, the dump starts after the transactions that after counts.
	at    place
	after uint64
	// skipped has the numbers of later transactions that the consumer has, in ascending order.
	skipped []gtid.Interval
	// last is the number of the transaction after which the dump ends.
	last uint64
}

// The errors below start with the words of the servers, by which people and tools know them.
const startFromDump = "; start the consumer from a new dump"

func isMariaDB(stored *binlogv1.DescribeResponse) bool { return stored.GetFlavor() == "mariadb" }

// selectEvents decides what a consumer gets of the stored log, or refuses it.
func selectEvents(log Log, stored *binlogv1.DescribeResponse, c Command, s Settings) (selection, error) {
	mariaDB := isMariaDB(stored)
	switch {
	case s.Checksum == "":
		return selection{}, refuse("Replica can not handle replication events with the checksum that source is " +
			"configured to log; it must first run SET @master_binlog_checksum = @@global.binlog_checksum")
	case mariaDB && c.Executed != nil:
		return selection{}, refuse("keyspace %s runs MariaDB, whose binlog has no MySQL GTIDs; give a MariaDB "+
			"GTID, or a file and position", log.Keyspace)
	case !mariaDB && s.State != nil:
		return selection{}, refuse("keyspace %s runs MySQL, whose binlog has no MariaDB GTIDs; give a MySQL "+
			"GTID set, or a file and position", log.Keyspace)
	case c.Executed != nil:
		return selectByGTIDSet(log, stored, c)
	case s.State != nil:
		return selectByState(log, stored, s)
	}
	at, err := findPlace(stored, c.File, c.Offset)
	return selection{at: at, last: math.MaxUint64}, err
}

// findFile returns the stored file with a name, or nil. The empty name is that of the first.
func findFile(stored *binlogv1.DescribeResponse, name string) *binlogv1.File {
	number, isValid := mergedlog.ParseFileName(name)
	for _, file := range stored.GetFiles() {
		if name == "" || isValid && file.GetNumber() == number {
			return file
		}
	}
	return nil
}

func findPlace(stored *binlogv1.DescribeResponse, name string, offset uint64) (place, error) {
	file := findFile(stored, name)
	switch {
	case file == nil:
		return place{}, refuse("Could not find first log file name in binary log index file: %.80q has expired "+
			"or never existed"+startFromDump, name)
	case offset < firstOffset:
		return place{}, refuse("Client requested source to start replication from position < 4")
	case offset > file.GetSize():
		return place{}, refuse("Client requested source to start replication from position > file size: %s has "+
			"%d bytes, not %d", mergedlog.FileName(file.GetNumber()), file.GetSize(), offset)
	}
	return place{file.GetNumber(), offset}, nil
}

// expired counts the transactions that are no longer stored.
func expired(stored *binlogv1.DescribeResponse) uint64 {
	return stored.GetFiles()[0].GetTransactionsBefore()
}

func selectByGTIDSet(log Log, stored *binlogv1.DescribeResponse, c Command) (selection, error) {
	sel := selection{last: math.MaxUint64}
	// The consumer's other sources, and its own transactions, do not concern this log.
	earlierLog := ""
	for _, sid := range c.Executed.SIDs() {
		shared := hex.EncodeToString(sid.UUID[:mergedlog.SharedUUIDBytes])
		if sid.Tag == "" && sid.HasUUID(log.Record.GetUuid()) {
			sel.skipped = c.Executed.Intervals(sid)
		} else if strings.HasPrefix(strings.ReplaceAll(log.Record.GetUuid(), "-", ""), shared) {
			earlierLog = sid.String()
		}
	}
	if earlierLog != "" && len(sel.skipped) == 0 {
		return selection{}, refuse("Cannot replicate because the source purged required binary logs: the replica's "+
			"GTIDs of %s are from a binlog that has been disabled; reset them, and start the consumer from a new dump",
			earlierLog)
	}
	end := stored.GetEnd().GetTransactions()
	if n := len(sel.skipped); n > 0 && uint64(sel.skipped[n-1].Last) > end {
		return selection{}, refuse("Replica has more GTIDs than the source has, using the source's SERVER_UUID: "+
			"it has transaction %d, and the binlog ends at %d"+startFromDump, sel.skipped[n-1].Last, end)
	}
	if len(sel.skipped) > 0 && sel.skipped[0].First == 1 {
		sel.after = uint64(sel.skipped[0].Last)
	}
	if sel.after < expired(stored) {
		return selection{}, refuse("Cannot replicate because the source purged required binary logs: the replica "+
			"lacks transaction %d, and %s have expired"+startFromDump, sel.after+1, log.GTIDSet(expired(stored)))
	}
	var err error
	if c.File != "" {
		sel.at, err = findPlace(stored, c.File, c.Offset)
	}
	return sel, err
}

func selectByState(log Log, stored *binlogv1.DescribeResponse, s Settings) (selection, error) {
	state, err := gtid.ParseDomains(*s.State)
	if err != nil {
		return selection{}, refuse("Could not parse GTID list in @slave_connect_state: %v", err)
	}
	own, hasOwn := state.Last(log.Record.GetDomainId())
	sel := selection{after: own.Seq, last: math.MaxUint64}
	end := stored.GetEnd().GetTransactions()
	isInLog := own.Server == log.Record.GetServerId() && own.Seq <= end
	switch {
	// Such a replica may have got further through another gateway.
	case own.Seq > end && s.IgnoreDuplicates:
		sel.after = end
		sel.skipped = []gtid.Interval{{First: 1, Last: int64(min(own.Seq, math.MaxInt64))}}
	case hasOwn && !isInLog:
		return selection{}, refuse("Error: connecting slave requested to start from GTID %v, which is not in the "+
			"master's binlog, whose position is '%s'"+startFromDump, own, log.GTIDPosition(end))
	case sel.after < expired(stored):
		return selection{}, refuse("Could not find GTID state requested by slave in any binlog files. Probably the "+
			"slave state is too old and required binlog files have been purged, up to %s"+startFromDump,
			log.GTIDPosition(expired(stored)))
	}
	if s.Until == nil {
		return sel, nil
	}

	until, err := gtid.ParseDomains(*s.Until)
	if err != nil {
		return selection{}, refuse("Could not parse GTID list in @slave_until_gtid: %v", err)
	}
	// A domain that the position lacks is not sent at all.
	last, _ := until.Last(log.Record.GetDomainId())
	sel.last = last.Seq
	if s.UntilBefore && sel.last > 0 {
		sel.last--
	}
	return sel, nil
}
