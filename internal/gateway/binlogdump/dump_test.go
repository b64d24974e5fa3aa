package binlogdump

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
)

// recorder is a consumer's connection and memory account.
type recorder struct {
	prefixes, events [][]byte
	reserved, peak   int
	refuses          bool
}

func (r *recorder) WriteParts(first []byte, parts ...[]byte) error {
	r.prefixes = append(r.prefixes, first)
	r.events = append(r.events, slices.Concat(parts...))
	return nil
}

func (r *recorder) Flush() error  { return nil }
func (r *recorder) Release(n int) { r.reserved -= n }

func (r *recorder) Reserve(n int) error {
	if r.refuses {
		return errors.New("no memory")
	}
	r.reserved += n
	r.peak = max(r.peak, r.reserved)
	return nil
}

func (r *recorder) dump(c Command, s Settings) Dump {
	return Dump{
		Log: testLog(), Command: c, Settings: s, Conn: r, Memory: r, Started: func() {},
		Check: func() error { return nil },
	}
}

func hasChecksum(raw []byte) bool {
	end := len(raw) - event.ChecksumSize
	return crc32.ChecksumIEEE(raw[:end]) == binary.LittleEndian.Uint32(raw[end:])
}

// summary names the events. Artificial ones are in lower case, and have their positions.
func (r *recorder) summary() string {
	var words []string
	for _, raw := range r.events {
		h := event.ParseHeader(raw)
		word, _ := describeEvent(testLog(), raw)
		start, isStart := parseStart(raw)
		switch {
		case isStart:
			word = fmt.Sprint(start.number)
		case h.Type == event.TypeRotate && h.Artificial():
			f := fields{rest: raw[event.HeaderSize:]}
			offset := f.integer(8)
			word = fmt.Sprintf("rotate(%c:%d)", f.rest[len("binlog.00000")], offset)
		case h.Type == event.TypeFormat && h.End == 0:
			word = "format"
		case h.Type == typeHeartbeat:
			word = fmt.Sprintf("heartbeat(%s:%d)", bytes.TrimPrefix(bodyOf(raw), []byte("binlog.00000")), h.End)
		case h.Type == event.TypeMariaGTIDList && h.Artificial():
			word = fmt.Sprintf("list(%d)", h.End)
			if bodyOf(raw)[3] != 0 {
				word += "until"
			}
		case h.Type == typeUserVar:
			word = "User_var"
		}
		if !hasChecksum(raw) {
			word += "!"
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

func TestDumps(t *testing.T) {
	const foreign = "00000000-0000-0000-0000-000000000001:1-99,"
	crc := Settings{Checksum: "CRC32"}
	state := func(position string, until ...string) Settings {
		s := Settings{Checksum: "CRC32", Capability: capabilityGTID, State: &position}
		if len(until) > 0 {
			s.Until = &until[0]
		}
		return s
	}
	ahead := state("5-9-7")
	ahead.IgnoreDuplicates = true
	before := state("5-9-2", "5-9-4")
	before.UntilBefore = true
	// A file has its transactions from offset 127 on MySQL, with 79 bytes each. On MariaDB they
	// have 73, from 170 in the second file.
	for name, c := range map[string]struct {
		mariaDB, expired bool
		command          Command
		settings         Settings
		want             string // the summary, or a part of the error
	}{
		"first file": {command: Command{Offset: 4}, settings: Settings{Checksum: "NONE"},
			want: "rotate(1:4)! Format_desc 1 Xid 2 Xid Rotate rotate(2:4) Format_desc 3 Xid 4 Xid"},
		"within a transaction": {command: Command{File: "binlog.000002", Offset: 175}, settings: crc,
			want: "rotate(2:175) format Xid 4 Xid"},
		"holes": {command: Command{Executed: executed(t, foreign+testUUID+":2-3")}, settings: crc,
			want: "rotate(1:4) Format_desc 1 Xid heartbeat(1:285) Rotate " +
				"rotate(2:4) Format_desc heartbeat(2:206) 4 Xid"},
		"after a set": {command: Command{Executed: executed(t, testUUID+":1-3")}, settings: crc, expired: true,
			want: "rotate(2:4) Format_desc heartbeat(2:206) 4 Xid"},
		"after a state": {mariaDB: true, settings: state("0-1-50,5-9-3"), expired: true,
			want: "rotate(2:4) Format_desc list(243) 4 Xid"},
		"until": {mariaDB: true, settings: state("5-9-2", "5-9-3"),
			want: "rotate(1:4) Format_desc list(302) Rotate rotate(2:4) Format_desc Gtid_list 3 Xid list(243)until"},
		"until before": {mariaDB: true, settings: before,
			want: "rotate(1:4) Format_desc list(302) Rotate rotate(2:4) Format_desc Gtid_list 3 Xid list(243)until"},
		"until the past": {mariaDB: true, settings: state("5-9-3", "5-9-1"),
			want: "rotate(2:4) Format_desc list(243) list(243)until"},
		"ahead on another path": {mariaDB: true, settings: ahead, want: "rotate(2:4) Format_desc list(316)"},
		"without MariaDB's GTIDs": {mariaDB: true, command: Command{Offset: 4}, settings: crc,
			want: "rotate(1:4) Format_desc User_var Query Xid Query Xid Rotate " +
				"rotate(2:4) Format_desc Query Query Xid Query Xid"},

		"no checksum": {command: Command{Offset: 4}, want: "can not handle replication events with the checksum"},
		"expired file": {command: Command{File: "binlog.000001"}, settings: crc, expired: true,
			want: "Could not find"},
		"beyond a file": {command: Command{Offset: 9999}, settings: crc, want: "position > file size"},
		"no event":      {command: Command{Offset: 5}, settings: crc, want: "no event starts there"},
		"expired set": {command: Command{Executed: executed(t, testUUID+":1:3")}, settings: crc, expired: true,
			want: "purged required binary logs"},
		"earlier log": {command: Command{Executed: executed(t, testUUID[:14]+"4000-8000-000000000000:1-9")},
			settings: crc, want: "has been disabled"},
		"set ahead":      {command: Command{Executed: executed(t, testUUID+":5")}, settings: crc, want: "more GTIDs"},
		"expired state":  {mariaDB: true, settings: state(""), expired: true, want: "slave state is too old"},
		"state ahead":    {mariaDB: true, settings: state("5-9-5"), want: "not in the master's binlog"},
		"another server": {mariaDB: true, settings: state("5-8-1"), want: "not in the master's binlog"},
		"state on MySQL": {settings: state(""), want: "no MariaDB GTIDs"},
		"set on MariaDB": {mariaDB: true, command: Command{Executed: executed(t, "")}, settings: crc,
			want: "no MySQL GTIDs"},
	} {
		t.Run(name, func(t *testing.T) {
			log := newFakeLog(c.mariaDB, 2, 2)
			if c.expired {
				log.files = log.files[1:]
			}
			var r recorder
			err := log.serve(t).Send(t.Context(), r.dump(c.command, c.settings))
			if !strings.HasPrefix(c.want, "rotate") {
				if !errcode.Has(err, errcode.DumpRefused) || !strings.Contains(err.Error(), c.want) {
					t.Errorf("got %v, want %q", err, c.want)
				}
			} else if got := r.summary(); got != c.want || err != nil {
				t.Errorf("error %v\n got %s\nwant %s", err, got, c.want)
			}
		})
	}
}

// TestResume fails the stream again and again, within headers, bodies and between files.
func TestResume(t *testing.T) {
	log := newFakeLog(false, 2, 2)
	var want recorder
	command, settings := Command{Offset: 4}, Settings{Checksum: "CRC32", Heartbeat: time.Millisecond}
	if err := log.serve(t).Send(t.Context(), want.dump(command, Settings{Checksum: "CRC32"})); err != nil {
		t.Fatal(err)
	}

	log.chunk = 11
	var responses atomic.Int64
	log.interrupt = func() error {
		switch responses.Add(1) % 26 {
		case 0:
			return connect.NewError(connect.CodeUnavailable, errors.New("no longer the writer"))
		case 13:
			return connect.NewError(connect.CodeInternal, errors.New("the storage has failed"))
		}
		return nil
	}
	var got recorder
	if err := log.serve(t).Send(t.Context(), got.dump(command, settings)); err != nil {
		t.Fatal(err)
	}
	// A replica stops at a heartbeat that differs from its own position.
	var stored [][]byte
	heartbeats := 0
	at := event.Coordinates{}
	for _, raw := range got.events {
		h := event.ParseHeader(raw)
		switch h.Type {
		case typeHeartbeat:
			heartbeats++
			if named := (event.Coordinates{File: string(bodyOf(raw)), Offset: uint64(h.End)}); named != at {
				t.Fatalf("a heartbeat has %v at %v", named, at)
			}
			continue
		case event.TypeRotate:
			at = event.Coordinates{File: string(bodyOf(raw)[8:]), Offset: binary.LittleEndian.Uint64(bodyOf(raw))}
		default:
			at.Offset += uint64(len(raw))
		}
		stored = append(stored, raw)
	}
	if !slices.EqualFunc(stored, want.events, bytes.Equal) || heartbeats == 0 {
		t.Errorf("got %s\nwant heartbeats and %s", got.summary(), want.summary())
	}
}

func TestHeartbeatAfterRotation(t *testing.T) {
	log := newFakeLog(false, 1, 0)
	log.events = log.events[:len(log.events)-1] // the second file is not sent yet
	var r recorder
	settings := Settings{Checksum: "CRC32", Heartbeat: time.Millisecond, SemiSync: true}
	d := r.dump(Command{ServerID: 1, Offset: 4}, settings)
	done := errors.New("enough")
	d.Check = func() error {
		if strings.Contains(r.summary(), "Rotate heartbeat") {
			return done
		}
		return nil
	}
	if err := log.serve(t).Send(t.Context(), d); !errors.Is(err, done) {
		t.Fatal(err)
	}
	if got := r.summary(); !strings.HasSuffix(got, "Rotate heartbeat(2:4)") {
		t.Errorf("got %s", got)
	}
	if got := r.prefixes[0]; !bytes.Equal(got, []byte{0, 0xef, 0}) {
		t.Errorf("with semi-sync, a packet starts with %x", got)
	}
}

func TestHeartbeatBeyond4GiB(t *testing.T) {
	at := place{3, 5 << 30}
	decoder := event.NewDecoder()
	decoder.Feed(heartbeatEvent(9, at, heartbeatMySQLV2))
	e, err := decoder.Next()
	if err != nil {
		t.Fatal(err)
	}
	want := event.Heartbeat{File: "binlog.000003", Position: at.offset}
	if got, ok := e.Body.(*event.Heartbeat); !ok || *got != want {
		t.Errorf("MySQL: %+v", e.Body)
	}
	raw := heartbeatEvent(9, at, heartbeatMariaDB)
	if event.ParseHeader(raw).End != 0 || binary.LittleEndian.Uint64(bodyOf(raw)) != at.offset {
		t.Errorf("MariaDB: %x", raw)
	}
}

func TestMemoryOfLargeEvents(t *testing.T) {
	const size = 3 << 20
	log := newFakeLog(false, 0)
	log.addTransaction(size)
	log.addTransaction(size)
	client := log.serve(t)
	command, settings := Command{Offset: 4}, Settings{Checksum: "CRC32"}
	var r recorder
	err := client.Send(t.Context(), r.dump(command, settings))
	if got := r.summary(); err != nil || got != "rotate(1:4) Format_desc 1 Xid 2 Xid" {
		t.Fatalf("%s, %v", got, err)
	}
	if r.peak/size != 1 || r.reserved != 0 {
		t.Errorf("%d bytes were reserved at most, and %d remain", r.peak, r.reserved)
	}
	r = recorder{refuses: true}
	if err := client.Send(t.Context(), r.dump(command, settings)); !errcode.Has(err, errcode.BinlogUnavailable) {
		t.Errorf("without memory: %v", err)
	}
}
