package binlogdump

import (
	"encoding/binary"
	"errors"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

const (
	dumpPacket     = "\x12\x9d\x00\x00\x00\x01\x00\x07\x00\x00\x00binlog.000002"
	registerPacket = "\x15\x07\x00\x00\x00\x04host\x01u\x02pw\xea\x0c\x00\x00\x00\x00\x00\x00\x00\x00"
)

// gtidPacket is COM_BINLOG_DUMP_GTID with three zero bytes for a name, as from
// python-mysql-replication.
func gtidPacket(t testing.TB) []byte {
	set := executed(t, testUUID+":1-3").AppendBinary(nil)
	head := []byte("\x1e\x00\x00\x07\x00\x00\x00\x03\x00\x00\x00\x00\x00\x00\x04\x00\x00\x00\x00\x00\x00\x00")
	return append(binary.LittleEndian.AppendUint32(head, uint32(len(set))), set...)
}

func TestParseCommands(t *testing.T) {
	c, err := ParseCommand([]byte(dumpPacket))
	if want := (Command{Flags: 1, ServerID: 7, File: "binlog.000002", Offset: 157}); c != want || err != nil {
		t.Errorf("COM_BINLOG_DUMP: %+v, %v", c, err)
	}
	packet := gtidPacket(t)
	c, err = ParseCommand(packet)
	if err != nil || c.File != "" || c.Executed.String() != testUUID+":1-3" {
		t.Errorf("COM_BINLOG_DUMP_GTID: %+v, %v", c, err)
	}
	for size := range packet {
		if _, err := ParseCommand(packet[:size]); !errors.Is(err, wire.ErrMalformed) {
			t.Errorf("%d of %d bytes: %v", size, len(packet), err)
		}
	}
	r, err := ParseRegistration([]byte(registerPacket))
	if want := (Registration{ServerID: 7, Host: "host", Port: 3306}); r != want || err != nil {
		t.Errorf("COM_REGISTER_SLAVE: %+v, %v", r, err)
	}
}

func FuzzCommand(f *testing.F) {
	f.Add([]byte(dumpPacket), "crc32")
	f.Add([]byte(dumpPacket), "5-9-2")
	f.Add(gtidPacket(f), "1e30")
	f.Add([]byte(registerPacket), "NaN")
	logs := []*fakeLog{newFakeLog(false, 2, 2), newFakeLog(true, 2, 2)}
	f.Fuzz(func(t *testing.T, payload []byte, variable string) {
		if _, err := ParseRegistration(payload); err != nil && !errors.Is(err, wire.ErrMalformed) {
			t.Fatal(err)
		}
		settings := ReadSettings(func(string) (string, bool) { return variable, true })
		if settings.Heartbeat != 0 && settings.Heartbeat < time.Millisecond {
			t.Fatalf("a heartbeat every %v", settings.Heartbeat)
		}
		c, err := ParseCommand(payload)
		if err != nil {
			return
		}
		for _, log := range logs {
			for _, s := range []Settings{settings, {Checksum: "NONE"}} {
				sel, err := selectEvents(testLog(), log.describe(), c, s)
				if err == nil && sel.after > 4 || err != nil && !errcode.Has(err, errcode.DumpRefused) {
					t.Fatalf("%+v, %v", sel, err)
				}
			}
		}
	})
}

func FuzzStoredEvent(f *testing.F) {
	for _, mariaDB := range []bool{false, true} {
		for _, e := range newFakeLog(mariaDB, 1, 1).events {
			f.Add(byte(event.ParseHeader(e.raw).Type), bodyOf(e.raw))
		}
	}
	f.Fuzz(func(_ *testing.T, kind byte, body []byte) {
		raw := encode(event.Header{Type: event.Type(kind)}, body)
		describeEvent(testLog(), raw)
		withoutMariaDBGTIDs(raw, 0)
		formatEvent(raw, false)
	})
}

func TestChoose(t *testing.T) {
	two := map[string]*topov1.MergedBinlog{"a": {}, "b": {}}
	all, a, b := grant.Object{}, grant.Object{Database: "a"}, grant.Object{Database: "b"}
	for name, c := range map[string]struct {
		enabled  map[string]*topov1.MergedBinlog
		keyspace string
		grants   grant.Set
		want     string
		code     errcode.Code
	}{
		"no log":            {nil, "", grant.Administrator(), "", errcode.NoBinlog},
		"another keyspace":  {two, "c", grant.Administrator(), "", errcode.NoBinlog},
		"by database":       {two, "b", grant.Administrator(), "b", 0},
		"ambiguous":         {two, "", grant.Administrator(), "", errcode.AmbiguousBinlog},
		"by grant":          {two, "", grant.Set{all: grant.ReplicationClient, b: grant.ReplicationSlave}, "b", 0},
		"only monitoring":   {two, "", grant.Set{a: grant.ReplicationClient}, "a", 0},
		"all on a database": {two, "a", grant.Set{a: a.All()}, "", errcode.PrivilegeNeeded},
		"granted elsewhere": {two, "a", grant.Set{b: grant.ReplicationSlave}, "", errcode.PrivilegeNeeded},
	} {
		log, err := Choose(c.enabled, c.keyspace, c.grants)
		if log.Keyspace != c.want || c.code != 0 && !errcode.Has(err, c.code) {
			t.Errorf("%s: %q, %v", name, log.Keyspace, err)
		}
	}
}

func TestDuplicateConsumers(t *testing.T) {
	for _, c := range []struct {
		old, next Consumer
		ends      bool
	}{
		{Consumer{ServerID: 1}, Consumer{ServerID: 1}, true},
		{Consumer{ServerID: 1, UUID: "u"}, Consumer{ServerID: 2, UUID: "u"}, true},
		{Consumer{ServerID: 1, UUID: "u"}, Consumer{ServerID: 1, UUID: "v"}, false},
		{Consumer{ServerID: 1, Keyspace: "a"}, Consumer{ServerID: 1, Keyspace: "b"}, false},
		{Consumer{}, Consumer{}, false},
	} {
		var consumers Consumers
		ended := false
		c.old.End = func(error) { ended = true }
		consumers.Add(&c.old)
		consumers.Add(&c.next)
		if ended != c.ends {
			t.Errorf("%+v: the older dump has ended: %t", c, ended)
		}
	}
}
