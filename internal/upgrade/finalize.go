package upgrade

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// The kinds of processes.
const (
	Control = "control"
	Gateway = "gateway"
	Agent   = "agent"
	Topo    = "topo"
)

// Process is a control node, a gateway, a tablet's agent or a member of `pelorus run topo`.
type Process struct {
	Kind, Name string
	// Release is MAJOR.MINOR.PATCH, or empty if the process has not reported it.
	Release string
	// LastRelease is the release in a tablet's record. It is only shown, and proves nothing.
	LastRelease string
}

// Status is the progress of an upgrade.
type Status struct {
	Cluster fact.Fact[Version]
	// Target is the version that finalizing sets: the newest among the processes and the cluster.
	Target    Version
	Processes []Process
}

// Assess returns the status of a cluster. processes must include the caller's own.
func Assess(cluster fact.Fact[Version], processes []Process) Status {
	s := Status{Cluster: cluster, Processes: processes}
	consider := func(f fact.Fact[Version]) {
		if v, known := f.Get(); known && s.Target.Before(v) {
			s.Target = v
		}
	}
	consider(cluster)
	// The control node that answers may itself be old. It must then refuse, rather than report that
	// there is nothing to do.
	for _, p := range processes {
		consider(OfRelease(p.Release))
	}
	return s
}

// Finalized reports whether the cluster has the target version, so that no upgrade is under way.
func (s Status) Finalized() bool {
	v, known := s.Cluster.Get()
	return known && v == s.Target
}

// NextStep returns what the operator must do about a process before finalizing, or "" if nothing.
func (s Status) NextStep(p Process) string {
	v, known := OfRelease(p.Release).Get()
	switch {
	case s.Finalized():
		return ""
	case !known && p.Kind == Agent:
		// It may be running the old binary out of reach, or come back with it.
		return fmt.Sprintf("start its agent with release %s, or run `pelorus tablet delete %s`", s.Target, p.Name)
	case !known || v.Before(s.Target):
		return fmt.Sprintf("restart it with release %s", s.Target)
	}
	return ""
}

// Check returns errcode.FinalizeRefused, naming each process that is old or unknown, or nil.
func (s Status) Check() error {
	var lines []string
	for _, p := range s.Processes {
		step := s.NextStep(p)
		if step == "" {
			continue
		}
		state := "runs " + p.Release
		if p.Release == "" {
			state = "has not reported its release"
			if p.LastRelease != "" {
				state += " (it last registered " + p.LastRelease + ")"
			}
		}
		lines = append(lines, fmt.Sprintf("\n  %s %s %s: %s", p.Kind, p.Name, state, step))
	}
	if len(lines) == 0 {
		return nil
	}
	return errcode.New(errcode.FinalizeRefused, s.Target, strings.Join(lines, ""))
}

// Pending returns those of the features that finalizing activates.
func (s Status) Pending(features []Feature) []Feature {
	var pending []Feature
	for _, f := range features {
		if !f.Active(s.Cluster) && !s.Target.Before(f.Since) {
			pending = append(pending, f)
		}
	}
	return pending
}
