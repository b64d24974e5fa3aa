package claim

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

const (
	// maxNames limits the tables or shards of a path in a message.
	maxNames = 4
	// maxListed limits the holders in a message. Each of thousands of tenants can be one.
	maxListed = 1000
	// switchedStage is the stage in which a workflow of any kind can be completed, but not
	// canceled.
	switchedStage = "switched"
	// postponedStage is the stage in which a migration waits for an operator to cut it over.
	postponedStage = "ready"
)

func (p Path) String() string {
	switch {
	// A statement on the database itself claims the empty name.
	case len(p.Tables) > 0 && p.Tables[0] != "":
		return p.Database + "." + prose.List(p.Tables, maxNames)
	case p.Database != "":
		return "database " + p.Database
	case len(p.Shards) > 0:
		return prose.Pick(len(p.Shards), "shard ", "shards ") + p.Keyspace + "/" + prose.List(p.Shards, maxNames)
	}
	return "keyspace " + p.Keyspace
}

func pathOf(c *Claim) Path {
	return Path{Keyspace: c.GetKeyspace(), Shards: c.GetShards(), Database: c.GetDatabase(), Tables: c.GetTables()}
}

// Describe returns a claim in the form "alters shop.orders".
func Describe(c *Claim) string { return c.GetMode() + " " + pathOf(c).String() }

// IsWorkflow reports whether the holder is a workflow, and not a command that runs without one.
func (c Conflict) IsWorkflow() bool { return !strings.Contains(c.Holder.GetId(), " ") }

// isSecret reports whether the holder may work for another tenant than the requester. The ID of a
// migration contains the name of its table, and a cutover is the only claim with which work on one
// database gets in the way of another.
func (c Conflict) isSecret() bool {
	return Mode(c.Held.GetMode()) == CutsOver && c.Wanted.GetDatabase() != ""
}

// Reason says who does what. It names only data that the wanted claim covers.
func (c Conflict) Reason() string {
	phrase := "has a claim on"
	if at := columnOf(Mode(c.Held.GetMode())); at >= 0 {
		phrase = columns[at].phrase
	}
	switch {
	case c.isSecret():
		return "a workflow " + phrase + " keyspace " + c.Path.Keyspace
	case !c.IsWorkflow():
		return fmt.Sprint(c.Holder.GetId(), " ", phrase, " ", c.Path)
	}
	return fmt.Sprint("workflow ", c.Holder.GetId(), " ", phrase, " ", c.Path)
}

// Remedy says how the holder ends.
func (c Conflict) Remedy() string {
	command := func(verb string) string { return "`pelorus workflow " + verb + " " + c.Holder.GetId() + "`" }
	switch {
	case c.isSecret(), !c.IsWorkflow(), Mode(c.Held.GetMode()) == SwitchesShards:
		return "wait for it"
	case c.Holder.GetStage() == switchedStage:
		return "end it with " + command("complete")
	case c.Holder.GetStage() == postponedStage && c.Holder.GetIdleSince() != nil:
		return "it is postponed, so finish it with " + command("switch-traffic") + ", or end it with " +
			command("cancel")
	}
	return "let it finish, or end it with " + command("cancel")
}

// Idle returns the conflicts whose holders run no operation, so that waiting does not help.
func (cs Conflicts) Idle() Conflicts {
	return slices.DeleteFunc(slices.Clone(cs), func(c Conflict) bool { return c.Holder.GetIdleSince() == nil })
}

// String lists the holders with their remedies. Several get a line each.
func (cs Conflicts) String() string {
	if len(cs) == 1 {
		return cs[0].Reason() + "; " + cs[0].Remedy()
	}
	var text strings.Builder
	fmt.Fprintf(&text, "%d operations are in the way:", len(cs))
	for i, c := range cs[:min(len(cs), maxListed)] {
		fmt.Fprintf(&text, "\n%d. %s; %s", i+1, c.Reason(), c.Remedy())
	}
	if len(cs) > maxListed {
		fmt.Fprintf(&text, "\n... and %d more", len(cs)-maxListed)
	}
	return text.String()
}

// Error is errcode.WorkflowConflict with the conflicts that its message lists.
type Error struct {
	error
	Conflicts Conflicts
}

func (e *Error) Unwrap() error { return e.error }

// Err returns an *Error, or nil if there is no conflict.
func (cs Conflicts) Err() error {
	if len(cs) == 0 {
		return nil
	}
	return &Error{errcode.New(errcode.WorkflowConflict, pathOf(cs[0].Wanted).String(), cs.String()), cs}
}

// Taken returns errcode.WorkflowConflict for something that only one workflow can have.
func Taken(object, workflowID string) error {
	return errcode.New(errcode.WorkflowConflict, object,
		fmt.Sprintf("workflow %s has not finished; see `pelorus workflow show %[1]s`", workflowID))
}

// BlockedReverts returns a warning for each holder other than self whose revert window stays open
// beside the wanted claims, but whose revert they would refuse.
func BlockedReverts(wanted []*Claim, holders []*workflowv1.Holder, self string) (warnings []string) {
	for _, h := range holders {
		for _, window := range h.GetClaims() {
			needed, isWindow := revertNeeds[Mode(window.GetMode())]
			blocks := func(want *Claim) bool {
				mode := Mode(want.GetMode())
				_, overlap := intersect(want, window)
				return overlap && Decide(mode, Mode(window.GetMode())) == Allow && Decide(needed, mode) == Refuse
			}
			if isWindow && h.GetId() != self && slices.ContainsFunc(wanted, blocks) {
				warnings = append(warnings, fmt.Sprintf("migration %s of %v cannot be reverted until this move is "+
					"completed or canceled, and its revert window may end before that", h.GetId(), pathOf(window)))
				break
			}
		}
	}
	return warnings
}
