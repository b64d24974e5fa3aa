// Package policy manages the records that determine whether a recovery may start. The policy record
// holds operator settings: modes, maintenance windows and recovery acknowledgements. A History,
// built from the workflow journal, holds the running and finished recoveries of each shard.
//
// The package is pure: callers supply the records and the time. It does not check that keyspaces
// exist. Package recovery applies the policy to findings.
package policy

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"

	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	// MaxWindow is the maximum length of a maintenance window, so that a forgotten one cannot
	// disable repairs forever.
	MaxWindow = 30 * 24 * time.Hour
	// acknowledgementTTL is how long a recovery acknowledgement is kept. It matches the journal's
	// retention of the failures themselves.
	acknowledgementTTL = 30 * 24 * time.Hour
	// MaxSkew is the tolerated clock skew between nodes. A window is pruned only after it has ended
	// on every node's clock. A newly started node also allows for this skew, so that it never
	// overestimates the time since a recovery ended.
	MaxSkew = 15 * time.Minute
	// Text limits in bytes. A thousand windows at these limits are well below the maximum record
	// size.
	maxName, maxReason = 64, 256
)

func invalid(format string, args ...any) error {
	return errcode.New(errcode.PolicyInvalid, fmt.Sprintf(format, args...))
}

// CheckScope validates a scope and returns a copy in which empty names are unset.
func CheckScope(s *orchv1.Scope) (*orchv1.Scope, error) {
	out := new(orchv1.Scope)
	if s.GetKeyspace() == "" {
		if s.GetShard() != "" {
			return nil, invalid("shard %s requires a keyspace", s.GetShard())
		}
		return out, nil
	}
	if err := topo.ValidateKeyspaceName(s.GetKeyspace()); err != nil {
		return nil, err
	}
	out.Keyspace = s.Keyspace
	if s.GetShard() != "" {
		if err := topo.ValidateShardName(s.GetShard()); err != nil {
			return nil, err
		}
		out.Shard = s.Shard
	}
	return out, nil
}

func sameScope(a, b *orchv1.Scope) bool {
	return a.GetKeyspace() == b.GetKeyspace() && a.GetShard() == b.GetShard()
}

// SetMode sets observe or act mode for a scope returned by CheckScope. If observe is nil, the scope
// inherits the mode of the enclosing scope.
func SetMode(p *orchv1.Policy, scope *orchv1.Scope, observe *bool, by string, now time.Time) error {
	if err := checkName("operator", by); err != nil {
		return err
	}
	p.Modes = slices.DeleteFunc(p.Modes, func(m *orchv1.Mode) bool { return sameScope(m.GetScope(), scope) })
	if observe != nil {
		p.Modes = append(p.Modes, &orchv1.Mode{Scope: scope, Observe: observe, By: &by, At: timestamppb.New(now)})
	}
	slices.SortStableFunc(p.Modes, func(a, b *orchv1.Mode) int {
		return strings.Compare(a.GetScope().GetKeyspace()+"/"+a.GetScope().GetShard(),
			b.GetScope().GetKeyspace()+"/"+b.GetScope().GetShard())
	})
	// This node's clock may be ahead, so a window is kept until it has ended on every node.
	Prune(p, now.Add(-MaxSkew))
	return nil
}

// windowID matches window IDs, which are short enough to type.
var windowID = regexp.MustCompile(`^[a-z0-9]{1,16}$`)

// OpenWindow adds a maintenance window that starts now. Its ID must be unused, and its scope must
// come from CheckScope.
func OpenWindow(p *orchv1.Policy, w *orchv1.Window, now time.Time) error {
	if err := checkName("owner", w.GetOwner()); err != nil {
		return err
	}
	until := w.GetUntil().AsTime()
	switch {
	case !windowID.MatchString(w.GetId()) || slices.ContainsFunc(p.Windows, func(o *orchv1.Window) bool {
		return o.GetId() == w.GetId()
	}):
		return invalid("window ID %q is already in use or invalid", w.GetId())
	case strings.TrimSpace(w.GetReason()) == "" || len(w.GetReason()) > maxReason || !utf8.ValidString(w.GetReason()):
		return invalid("a maintenance window needs a reason of up to %d bytes", maxReason)
	case w.GetUntil() == nil || !until.After(now):
		return invalid("a maintenance window needs an end time in the future")
	case until.Sub(now) > MaxWindow:
		return invalid("a maintenance window of %s exceeds the limit of %s; start another one when it ends",
			until.Sub(now).Round(time.Hour), MaxWindow)
	}
	Prune(p, now.Add(-MaxSkew))
	w.From = timestamppb.New(now)
	p.Windows = append(p.Windows, w)
	return nil
}

// CloseWindow ends a maintenance window early and returns it.
func CloseWindow(p *orchv1.Policy, id string, now time.Time) (*orchv1.Window, error) {
	Prune(p, now.Add(-MaxSkew))
	i := slices.IndexFunc(p.Windows, func(w *orchv1.Window) bool { return w.GetId() == id })
	if i < 0 {
		return nil, errcode.New(errcode.RecordMissing, "maintenance", id)
	}
	w := p.Windows[i]
	p.Windows = slices.Delete(p.Windows, i, i+1)
	return w, nil
}

// Acknowledge records that an operator has reviewed a shard's failed recoveries up to and including
// the given journal revision.
func Acknowledge(
	p *orchv1.Policy, keyspace, shard, by string, revision int64, now time.Time,
) (*orchv1.Acknowledgement, error) {
	if err := checkName("operator", by); err != nil {
		return nil, err
	}
	p.Acknowledgements = slices.DeleteFunc(p.Acknowledgements, func(c *orchv1.Acknowledgement) bool {
		return c.GetKeyspace() == keyspace && c.GetShard() == shard
	})
	c := &orchv1.Acknowledgement{
		Keyspace: &keyspace, Shard: &shard, By: &by, At: timestamppb.New(now), Revision: &revision,
	}
	p.Acknowledgements = append(p.Acknowledgements, c)
	Prune(p, now.Add(-MaxSkew))
	return c, nil
}

// Acknowledged reports whether the failure recorded at the given revision has been acknowledged.
// The end time, on the writer's clock, is used only for acknowledgements without a revision. A
// rebuild of the topology removes the revisions, because those of the new etcd are unrelated.
func Acknowledged(p *orchv1.Policy, keyspace, shard string, revision int64, ended time.Time) bool {
	return slices.ContainsFunc(p.GetAcknowledgements(), func(c *orchv1.Acknowledgement) bool {
		if c.GetKeyspace() != keyspace || c.GetShard() != shard {
			return false
		}
		if c.Revision != nil {
			return revision <= c.GetRevision()
		}
		return c.GetAt().AsTime().After(ended)
	})
}

// Prune removes expired windows and acknowledgements.
func Prune(p *orchv1.Policy, now time.Time) {
	p.Windows = slices.DeleteFunc(p.Windows, func(w *orchv1.Window) bool { return !w.GetUntil().AsTime().After(now) })
	p.Acknowledgements = slices.DeleteFunc(p.Acknowledgements, func(c *orchv1.Acknowledgement) bool {
		return now.Sub(c.GetAt().AsTime()) > acknowledgementTTL
	})
}

func checkName(what, name string) error {
	if strings.TrimSpace(name) == "" || len(name) > maxName || !utf8.ValidString(name) {
		return invalid("%s: the name must have 1 to %d bytes, got %q", what, maxName, name[:min(len(name), maxName)])
	}
	return nil
}
