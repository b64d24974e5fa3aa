package show

import (
	"errors"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// VariablesSink forwards a server's SHOW VARIABLES rows to another sink. It replaces values
// that describe that server rather than the cluster.
type VariablesSink struct {
	exec.Sink
	Completion   string        // completion_type
	Version      string        // as announced to clients
	WaitTimeout  time.Duration // the session's idle timeout
	WriteTimeout time.Duration // the session's net_write_timeout
	MaxPacket    int           // maximum command size in bytes
	// Binlog returns the value of a variable that describes the session's merged binlog, or nil. It
	// is nil if the session has no such log.
	Binlog func(name string) (*string, error)
}

// errOmitVariable is the result of VariablesSink.Binlog for a value that is unknown.
var errOmitVariable = errors.New("the variable is left out")

// Row forwards one variable, overriding its value if necessary.
func (v *VariablesSink) Row(values [][]byte) error {
	if len(values) == 2 {
		name := string(values[0])
		if text, ok := v.override(name); ok {
			values[1] = []byte(text)
		}
		if v.Binlog != nil {
			text, err := v.Binlog(name)
			switch {
			case errors.Is(err, errOmitVariable):
				return nil
			case err != nil:
				return err
			case text != nil:
				values[1] = []byte(*text)
			}
		}
		// A command must pass both the gateway and the server, so the lower limit applies.
		if n, err := strconv.Atoi(string(values[1])); name == "max_allowed_packet" && err == nil && n > v.MaxPacket {
			values[1] = strconv.AppendInt(nil, int64(v.MaxPacket), 10)
		}
	}
	return v.Sink.Row(values)
}

func (v *VariablesSink) override(name string) (string, bool) {
	switch name {
	// Without a merged binlog there is no single GTID position, and a tool such as mysqldump would
	// record one shard's.
	case "gtid_mode", "read_only", "super_read_only", "offline_mode":
		return "OFF", true
	case "gtid_executed", "gtid_purged", "gtid_binlog_pos", "gtid_current_pos", "gtid_slave_pos", "gtid_binlog_state":
		return "", true
	case "completion_type":
		return v.Completion, true
	case "version":
		return rewrite.ShownVersion(v.Version), true
	case "version_comment":
		return "Pelorus", true
	case "hostname":
		return "pelorus", true
	case "net_write_timeout":
		return strconv.Itoa(int(v.WriteTimeout.Seconds())), true
	case "wait_timeout":
		return strconv.Itoa(int(v.WaitTimeout.Seconds())), true
	}
	return "", false
}

// RawRow decodes a row and passes it to Row.
func (v *VariablesSink) RawRow(row []byte) error {
	values, err := wire.ParseTextRow(row, nil)
	if err != nil {
		return err
	}
	return v.Row(values)
}
