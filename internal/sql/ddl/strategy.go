package ddl

import (
	"fmt"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
)

// Names of the strategies.
const (
	// Atomic is the default. It changes all shards or none, and returns when that is done.
	Atomic = "atomic"
	// Direct runs the statement on each shard as it is, so it can fail on only some of them.
	Direct = "direct"
	// Auto uses instant DDL if every shard can, and otherwise a shadow table.
	Auto = "auto"
	// Online always uses a shadow table.
	Online = "online"
)

const atomicBlocking = Atomic + " --allow-blocking"

// DefaultRevertWindow is how long a cutover can be undone unless the submitter chooses otherwise.
const DefaultRevertWindow = 30 * time.Minute

// Strategy is a value of ddl_strategy. The zero value is Atomic.
type Strategy struct {
	// Name is Auto or Online if statements become migrations, and otherwise "".
	Name                       string
	Direct                     bool
	Postpone, Wait, NoThrottle bool
	// AllowBlocking lets an atomic statement block the writes of a large table, if it cannot run
	// online.
	AllowBlocking bool
	// RevertWindow is nil for the default.
	RevertWindow *time.Duration
}

// ParseStrategy parses a strategy name followed by flags, such as "online --postpone". It also
// accepts the Vitess spellings vitess, --postpone-completion and --prefer-instant-ddl.
func ParseStrategy(text string) (s Strategy, _ error) {
	invalid := errcode.New(errcode.BadVariableValue, "ddl_strategy", fmt.Sprintf("%.100s (atomic, "+
		"atomic --allow-blocking, direct, or auto or online followed by any of "+
		"--postpone, --wait, --no-throttle and --revert-window=DURATION)", text))
	words := strings.Fields(strings.ToLower(text))
	switch strings.Join(words, " ") {
	case "", Atomic:
		return s, nil
	case atomicBlocking:
		return Strategy{AllowBlocking: true}, nil
	case Direct:
		return Strategy{Direct: true}, nil
	}
	if s.Name = map[string]string{Auto: Auto, Online: Online, "vitess": Online}[words[0]]; s.Name == "" {
		return Strategy{}, invalid
	}
	for _, flag := range words[1:] {
		switch flag {
		case "--postpone", "--postpone-completion":
			s.Postpone = true
		case "--wait":
			s.Wait = true
		case "--no-throttle":
			s.NoThrottle = true
		case "--prefer-instant-ddl":
			s.Name = Auto
		default:
			duration, ok := strings.CutPrefix(flag, "--revert-window=")
			window, err := time.ParseDuration(duration)
			if !ok || err != nil || window < 0 {
				return Strategy{}, invalid
			}
			s.RevertWindow = &window
		}
	}
	return s, nil
}

// String returns the strategy in the form that ParseStrategy accepts.
func (s Strategy) String() string {
	if s.Direct {
		return Direct
	}
	if s.AllowBlocking {
		return atomicBlocking
	}
	if s.Name == "" {
		return Atomic
	}
	out := s.Name
	for _, f := range []struct {
		set  bool
		text string
	}{{s.Postpone, " --postpone"}, {s.Wait, " --wait"}, {s.NoThrottle, " --no-throttle"}} {
		if f.set {
			out += f.text
		}
	}
	if s.RevertWindow != nil {
		out += " --revert-window=" + s.RevertWindow.String()
	}
	return out
}
