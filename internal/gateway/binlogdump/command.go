package binlogdump

import (
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Flags of both dump commands.
const (
	flagNonBlocking = 1
	// flagHeartbeatV2 is MySQL's. MariaDB asks for ANNOTATE_ROWS with it, which the log lacks.
	flagHeartbeatV2 = 2
)

// Command is COM_BINLOG_DUMP or COM_BINLOG_DUMP_GTID.
type Command struct {
	Flags    uint16
	ServerID uint32
	File     string // "" is the first file, or the one that Executed selects
	Offset   uint64
	// Executed has the transactions to leave out. It is nil for COM_BINLOG_DUMP.
	Executed *gtid.Set
}

// Registration is COM_REGISTER_SLAVE, without the user and password that it can report.
type Registration struct {
	ServerID uint32
	Host     string
	Port     uint16
}

// fields consumes a packet. Reading past its end gives zeros and sets truncated.
type fields struct {
	rest      []byte
	truncated bool
}

func (f *fields) bytes(n uint64) []byte {
	if n > uint64(len(f.rest)) {
		f.truncated = true
		return nil
	}
	taken := f.rest[:n]
	f.rest = f.rest[n:]
	return taken
}

// integer reads a little-endian number of up to 8 bytes.
func (f *fields) integer(size uint64) uint64 {
	var padded [8]byte
	copy(padded[:], f.bytes(size))
	return binary.LittleEndian.Uint64(padded[:])
}

// maxNameBytes is the longest file name that a server reads (FN_REFLEN).
const maxNameBytes = 512

// ParseCommand decodes a packet that starts with either command's byte. Errors wrap
// wire.ErrMalformed.
func ParseCommand(payload []byte) (Command, error) {
	var c Command
	var name []byte
	f := fields{rest: payload}
	if byte(f.integer(1)) == wire.ComBinlogDump {
		c.Offset = f.integer(4)
		c.Flags = uint16(f.integer(2))
		c.ServerID = uint32(f.integer(4))
		name = f.rest
	} else {
		c.Flags = uint16(f.integer(2))
		c.ServerID = uint32(f.integer(4))
		name = f.bytes(f.integer(4))
		c.Offset = f.integer(8)
		c.Executed = new(gtid.Set)
		if encoded := f.bytes(f.integer(4)); len(encoded) > 0 {
			var err error
			if *c.Executed, err = gtid.ParseBinary(encoded); err != nil {
				return Command{}, fmt.Errorf("%w: the GTID set of a binlog dump: %w", wire.ErrMalformed, err)
			}
		}
	}
	if f.truncated {
		return Command{}, fmt.Errorf("%w: the binlog dump command is truncated", wire.ErrMalformed)
	}
	// Some clients send zero bytes for an empty name.
	c.File = beforeZero(name[:min(len(name), maxNameBytes)])
	return c, nil
}

// ParseRegistration decodes a packet that starts with the command's byte. Errors wrap
// wire.ErrMalformed.
func ParseRegistration(payload []byte) (Registration, error) {
	f := fields{rest: payload}
	f.bytes(1)
	r := Registration{ServerID: uint32(f.integer(4))}
	r.Host = string(f.bytes(f.integer(1)))
	f.bytes(f.integer(1)) // the user
	f.bytes(f.integer(1)) // the password
	r.Port = uint16(f.integer(2))
	if f.truncated {
		return Registration{}, fmt.Errorf("%w: COM_REGISTER_SLAVE is truncated", wire.ErrMalformed)
	}
	return r, nil
}

// Values of @mariadb_slave_capability.
const (
	capabilityHoles = 2 // events may be left out
	capabilityGTID  = 4
)

// Settings is what a consumer has said in user variables before its dump.
type Settings struct {
	// Checksum is the algorithm that it expects before the first FORMAT_DESCRIPTION event, in upper
	// case. It is "" if the consumer does not know of checksums.
	Checksum  string
	Heartbeat time.Duration // 0 for none
	SemiSync  bool
	UUID      string // its server_uuid

	// The others are MariaDB's. State and Until are GTID positions, or nil.
	Capability       int
	State, Until     *string
	UntilBefore      bool // the transaction in Until is not sent
	IgnoreDuplicates bool
}

// ReadSettings reads Settings. variable returns the value of a user variable as text, and false if
// it is NULL.
func ReadSettings(variable func(name string) (string, bool)) Settings {
	// MySQL 8.0.26 renamed the variables, and accepts both names.
	optional := func(names ...string) *string {
		for _, name := range names {
			if text, isSet := variable(name); isSet {
				return &text
			}
		}
		return nil
	}
	text := func(names ...string) string {
		if value := optional(names...); value != nil {
			return *value
		}
		return ""
	}
	number := func(names ...string) float64 {
		n, err := strconv.ParseFloat(text(names...), 64)
		if err != nil || !(n > 0) { // as a server converts text that is no number
			return 0
		}
		return min(n, 1<<62)
	}
	s := Settings{
		Checksum:  strings.ToUpper(text("source_binlog_checksum", "master_binlog_checksum")),
		Heartbeat: time.Duration(number("source_heartbeat_period", "master_heartbeat_period")),
		SemiSync:  number("rpl_semi_sync_replica", "rpl_semi_sync_slave") != 0,
		UUID:      text("replica_uuid", "slave_uuid"),

		Capability:       int(min(number("mariadb_slave_capability"), capabilityGTID)),
		State:            optional("slave_connect_state"),
		Until:            optional("slave_until_gtid"),
		UntilBefore:      number("slave_gtid_until_before_gtids") != 0,
		IgnoreDuplicates: number("slave_gtid_ignore_duplicates") != 0,
	}
	if s.Heartbeat > 0 {
		s.Heartbeat = max(s.Heartbeat, time.Millisecond) // the least that a replica can ask for
	}
	return s
}
