package sim

import (
	"bufio"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/presence"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

// Script defines a run: the cluster configuration and the faults. Runs of the same script are
// identical, event by event.
type Script struct {
	Seed                     uint64
	Flavor                   string // mysql or mariadb
	Durability               string // none, semi_sync, cross_cell or default
	Tablets, Nodes, Gateways int
	// ShardOwnership makes control nodes defer to the shard's owner, as in production. Otherwise
	// all nodes act concurrently, which can also happen briefly in production.
	ShardOwnership bool
	// RewindFails leaves a former MySQL primary with its unacknowledged transactions, as DDL would.
	RewindFails bool
	// PrimaryCell is the keyspace's only primary cell, or empty if it has none.
	PrimaryCell string
	// StepEvery is the minimum interval between a control node's analysis passes.
	StepEvery time.Duration
	// Skew is the maximum clock offset. Drift is the maximum clock rate error (0.01 is 1%).
	Skew  time.Duration
	Drift float64
	// Network is calm, rough or bad.
	Network string
	// Hidden lists the fields that agents do not report, as ALIAS:PATH.
	Hidden []string
	Bug    Bug
	Faults []Fault
	// Verbose enables the run log. It does not affect the run and is not part of the script's text.
	Verbose bool
}

// Fault is a temporary failure injected into the cluster.
type Fault struct {
	// On names the trigger whose first occurrence At is relative to. If it is empty, At is relative
	// to the start of the run. The fault is skipped if its trigger does not fire before the other
	// faults have ended.
	On   string
	At   time.Duration
	Kind string
	// Targets lists tablets, control nodes, gateways or etcd, by name or by role (see
	// world.resolve). A "cut" takes the sender and the receiver, a "split" the two hosts to
	// separate, and a "partition" the hosts on one side.
	Targets []string
	For     time.Duration
}

// String returns the fault as a line of a script.
func (f Fault) String() string {
	out := fmt.Sprintf("at %v %s %s", f.At, f.Kind, strings.Join(f.Targets, " "))
	if f.On != "" {
		out = fmt.Sprintf("on %s %v %s %s", f.On, f.At, f.Kind, strings.Join(f.Targets, " "))
	}
	if f.For > 0 {
		out += fmt.Sprintf(" for %v", f.For)
	}
	return out
}

// String returns the script in the format that Parse reads.
func (s Script) String() string {
	var b strings.Builder
	fmt.Fprintf(&b,
		"seed %d\nflavor %s\ndurability %s\ntablets %d\nnodes %d\ngateways %d\nstep %v\nskew %v\ndrift "+
			"%v\nnetwork %s\n",
		s.Seed, s.Flavor, s.Durability, s.Tablets, s.Nodes, s.Gateways, s.StepEvery, s.Skew, s.Drift, s.Network)
	if s.ShardOwnership {
		fmt.Fprintln(&b, "ownership true")
	}
	if s.RewindFails {
		fmt.Fprintln(&b, "rewind-fails true")
	}
	if s.PrimaryCell != "" {
		fmt.Fprintf(&b, "primary-cell %s\n", s.PrimaryCell)
	}
	for _, h := range s.Hidden {
		fmt.Fprintf(&b, "hidden %s\n", h)
	}
	if s.Bug != "" {
		fmt.Fprintf(&b, "bug %s\n", s.Bug)
	}
	for _, f := range s.Faults {
		fmt.Fprintln(&b, f)
	}
	return b.String()
}

// Parse reads a script's text.
func Parse(text string) (Script, error) {
	var s Script
	lines := bufio.NewScanner(strings.NewReader(text))
	for n := 1; lines.Scan(); n++ {
		words := strings.Fields(lines.Text())
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		if len(words) < 2 {
			return s, fmt.Errorf("line %d of the script: %q lacks a value", n, lines.Text())
		}
		if err := s.set(words); err != nil {
			return s, fmt.Errorf("line %d of the script: %w", n, err)
		}
	}
	if s.Tablets < 1 || s.Nodes < 1 || s.Flavor != mysql && s.Flavor != mariadb {
		return s, fmt.Errorf("a script needs a flavor, tablets and nodes")
	}
	return s, lines.Err()
}

func (s *Script) set(words []string) (err error) {
	value := words[1]
	switch words[0] {
	case "seed":
		s.Seed, err = strconv.ParseUint(value, 10, 64)
	case "flavor":
		s.Flavor = value
	case "durability":
		s.Durability = value
	case "tablets":
		s.Tablets, err = strconv.Atoi(value)
	case "nodes":
		s.Nodes, err = strconv.Atoi(value)
	case "gateways":
		s.Gateways, err = strconv.Atoi(value)
	case "ownership":
		s.ShardOwnership, err = strconv.ParseBool(value)
	case "primary-cell":
		s.PrimaryCell = value
	case "rewind-fails":
		s.RewindFails, err = strconv.ParseBool(value)
	case "step":
		s.StepEvery, err = time.ParseDuration(value)
	case "skew":
		s.Skew, err = time.ParseDuration(value)
	case "drift":
		s.Drift, err = strconv.ParseFloat(value, 64)
	case "network":
		s.Network = value
	case "hidden":
		s.Hidden = append(s.Hidden, value)
	case "bug":
		s.Bug = Bug(value)
	case "at":
		var f Fault
		f, err = parseFault(words[1:])
		s.Faults = append(s.Faults, f)
	case "on":
		var f Fault
		f, err = parseFault(words[2:])
		f.On = value
		s.Faults = append(s.Faults, f)
	default:
		err = fmt.Errorf("unknown keyword %q", words[0])
	}
	return err
}

func parseFault(words []string) (f Fault, err error) {
	if len(words) == 0 {
		return f, errors.New("fault time and kind are missing")
	}
	if f.At, err = time.ParseDuration(words[0]); err != nil {
		return f, err
	}
	if len(words) < 2 {
		return f, fmt.Errorf("the kind of the fault at %v is missing", f.At)
	}
	f.Kind = words[1]
	rest := words[2:]
	if n := len(rest); n >= 2 && rest[n-2] == "for" {
		if f.For, err = time.ParseDuration(rest[n-1]); err != nil {
			return f, err
		}
		rest = rest[:n-2]
	}
	f.Targets = rest
	return f, nil
}

// semiSync reports whether a replica must have each acknowledged write.
func (s Script) semiSync() bool {
	return s.Durability != "none" && (s.Durability != "default" || s.Tablets > 2)
}

// noise returns the delay, loss and duplication settings of the script's network.
func (s Script) noise() engine.Noise {
	switch s.Network {
	case "rough":
		return engine.Noise{
			MinDelay: time.Millisecond, MaxDelay: 20 * time.Millisecond, Loss: 0.002, Duplicate: 0.01, Slow: 0.02,
			SlowFor: 300 * time.Millisecond,
		}
	case "bad":
		return engine.Noise{
			MinDelay: time.Millisecond, MaxDelay: 60 * time.Millisecond, Loss: 0.01, Duplicate: 0.03, Slow: 0.05,
			SlowFor: time.Second,
		}
	}
	return engine.Noise{MinDelay: 200 * time.Microsecond, MaxDelay: 2 * time.Millisecond}
}

// hiddenFields returns the fields that a tablet's agent does not report.
func (s Script) hiddenFields(alias string) []presence.Path {
	var out []presence.Path
	for _, h := range s.Hidden {
		if target, path, ok := strings.Cut(h, ":"); ok && target == alias {
			paths, err := presence.ParsePaths(&tabletv1.FullStatus{}, path)
			if err != nil {
				panic(err) // scripts come from Generate
			}
			out = append(out, paths...)
		}
	}
	return out
}

func (s Script) alias(i int) string { return fmt.Sprintf("%c-%d", 'a'+i%2, i+1) }

// names returns the names of all tablets, control nodes and gateways.
func (s Script) names() []string {
	var out []string
	for i := range s.Tablets {
		out = append(out, s.alias(i))
	}
	for i := range s.Nodes {
		out = append(out, fmt.Sprintf("c%d", i+1))
	}
	for i := range s.Gateways {
		out = append(out, fmt.Sprintf("g%d", i+1))
	}
	return out
}

// end returns when the last fault without a trigger ends.
func (s Script) end() time.Duration {
	end := warmup
	for _, f := range s.Faults {
		if f.On == "" {
			end = max(end, f.At+f.For)
		}
	}
	return end
}
