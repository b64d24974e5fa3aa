package backup

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
)

// This file decides how a restore ends the workflows that were moving rows. It keeps the side that
// took the writes, which is always Movement.sources, and removes the other. That side is behind by
// the lag of the streams at best, and no stream will update it again.

func hasEnded(m *reshardv1.Movement) bool {
	return m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING
}

// copiedTables returns the tables that a movement fills for the application on its targets.
func copiedTables(m *reshardv1.Movement) (names []string) {
	for _, t := range m.GetTables() {
		// The staging table of a materialization is a helper table, and is named after the result.
		names = append(names, cmp.Or(strings.TrimPrefix(t.GetInto(), reserved.StagingTablePrefix), t.GetName()))
	}
	return names
}

// orphansOf returns what a restore removes of a movement. started is Orphan.started.
func orphansOf(m *reshardv1.Movement, started bool) (out []*backupv1.Orphan) {
	// The targets of a reshard do not serve, so they are not restored. A restore drops all shadow
	// tables.
	if move.Reshards(m) || move.KindOf(m) == move.KindPlacement {
		return nil
	}
	if hasEnded(m) {
		for _, c := range m.GetPendingCleanups() {
			out = append(out, &backupv1.Orphan{
				Workflow: m.Workflow, Keyspace: c.Keyspace, Shard: c.Shard, Since: c.GetSince(),
				Drop: c.GetDrop(), Truncate: c.GetEmpty(), Started: new(true), Database: databaseOfCleanup(m, c),
			})
		}
		return out
	}
	switch move.KindOf(m) {
	case move.KindPlacement: // its copies are helper tables, and a restore drops all of those
		return nil
	case move.KindImport:
		if move.IsReverse(m) { // the keyspace took the writes
			return nil
		}
		for _, part := range move.Parts(m) {
			out = append(out, orphanOfTarget(part, started))
		}
		return out
	case move.KindDatabase:
		// Every shard of a spread database keeps the definitions. A restore drops the copy of a
		// compact one as a whole.
		var tables []string
		for _, t := range m.GetTables() {
			tables = append(tables, t.GetName())
		}
		for _, end := range m.GetTargets() {
			out = append(out, &backupv1.Orphan{
				Workflow: m.Workflow, Keyspace: end.Keyspace, Database: end.LogicalDatabase, Shard: end.Shard,
				Truncate: tables, Started: new(true),
			})
		}
		return out
	}
	return []*backupv1.Orphan{orphanOfTarget(m, started)}
}

// orphanOfTarget returns the tables and objects that a movement has copied into another database.
func orphanOfTarget(m *reshardv1.Movement, started bool) *backupv1.Orphan {
	target := m.GetTargets()[0]
	orphan := &backupv1.Orphan{
		Workflow: m.Workflow, Keyspace: target.Keyspace, Database: target.LogicalDatabase, Drop: copiedTables(m),
		Started: &started,
	}
	for _, o := range m.GetObjects() {
		// As after a cancel or a complete, the keyspace keeps the objects that are its own. It is
		// the original source in even generations. Triggers go with their tables.
		own := o.GetPreexisting()
		if move.IsReverse(m) {
			own = o.GetShared()
		}
		if !own && o.GetKind() != stored.Trigger {
			orphan.Objects = append(orphan.Objects, &backupv1.OrphanObject{Kind: o.Kind, Name: o.Name})
		}
	}
	return orphan
}

// databaseOfCleanup returns Orphan.database for a cleanup, which has the name on the servers.
func databaseOfCleanup(m *reshardv1.Movement, c *reshardv1.PendingCleanup) *string {
	for _, end := range slices.Concat(m.GetSources(), m.GetTargets()) {
		if end.GetKeyspace() == c.GetKeyspace() && end.GetDatabase() == c.GetDatabase() {
			return end.LogicalDatabase
		}
	}
	return nil
}

// removes reports whether orphans include a table or object of a database.
func removes(orphans []*backupv1.Orphan, database, name string) bool {
	isObject := func(o *backupv1.OrphanObject) bool { return o.GetName() == name }
	return slices.ContainsFunc(orphans, func(orphan *backupv1.Orphan) bool {
		listed := slices.Contains(orphan.GetDrop(), name) || slices.ContainsFunc(orphan.GetObjects(), isObject)
		return OrphanDatabase(orphan) == database && listed
	})
}

// describeMovement returns the notes about a movement for a restore of some keyspaces.
func describeMovement(m *reshardv1.Movement, keyspaces []string) (notes []string) {
	isMigration := move.KindOf(m) == move.KindPlacement // it has its own note
	if len(m.GetSources()) == 0 || len(m.GetTargets()) == 0 || isMigration {
		return nil
	}
	id := m.GetWorkflow()
	serving, receiving := move.SourceDatabase(m), move.TargetDatabase(m)
	tables := prose.List(copiedTables(m), 5)
	hasServing := slices.Contains(keyspaces, m.GetSources()[0].GetKeyspace())
	hasReceiving := slices.Contains(keyspaces, m.GetTargets()[0].GetKeyspace())
	switch {
	case hasEnded(m):
		if hasReceiving && !move.Reshards(m) {
			notes = append(notes, fmt.Sprintf("the pending cleanup of workflow %s is finished", id))
		}
		return notes
	case !hasServing && !hasReceiving:
		return nil
	case move.Reshards(m):
		return []string{fmt.Sprintf("reshard %s is not restored; %s has the shards that took its writes", id, serving)}
	case move.Imports(m) && hasServing:
		return []string{fmt.Sprintf("import %s is not restored; the keyspace took the writes "+
			"and has the rows, and its "+
			"source is no longer kept up to date", id)}
	case move.Imports(m):
		return []string{fmt.Sprintf("import %s is not restored; its source took the writes, so its databases are "+
			"empty. Import them again", id)}
	case move.KindOf(m) == move.KindDatabase:
		return []string{fmt.Sprintf("workflow %s is not restored; %s is where it took the writes. If it has "+
			"triggers or events, check them with \"pelorus schema diff\" and SHOW EVENTS", id, serving)}
	case move.KindOf(m) == move.KindPlacement:
		return []string{fmt.Sprintf("workflow %s is not restored; the rows of %s are where they took the writes",
			id, serving)}
	case !hasReceiving:
		notes = append(notes, fmt.Sprintf("workflow %s, which was copying rows from %s to %s, is not restored",
			id, serving, receiving))
	case move.Materializes(m):
		notes = append(notes, fmt.Sprintf("materialization %s is not restored, so its result %s is removed from %s "+
			"and its vschema; create it again from %s", id, tables, receiving, serving))
	default:
		notes = append(notes, fmt.Sprintf("workflow %s is not restored: %s took the writes to %s and has the rows, "+
			"so the copy is removed from %s and its vschema", id, serving, tables, receiving))
	}
	if move.Materializes(m) || m.GetGeneration() <= 1 {
		return notes
	}
	if hasServing && hasReceiving {
		notes = append(notes, fmt.Sprintf("the routing rules of %s stay, and send both keyspaces' names to %s",
			id, serving))
	}
	// A cutover enables the events on the new side only after it has switched the traffic.
	isRunningEvent := func(o *reshardv1.MovedObject) bool { return o.GetKind() == stored.Event && o.GetEnabled() }
	if hasServing && slices.ContainsFunc(m.GetObjects(), isRunningEvent) {
		notes = append(notes, fmt.Sprintf("check that the events which %s moved are enabled in %s", id, serving))
	}
	return notes
}

// SettleVSchema returns a database's archived vschema without the tables that a plan removes. It
// returns text itself if nothing changes.
func SettleVSchema(text, database string, plan *backupv1.Plan) (string, error) {
	var tables []string
	for _, orphan := range plan.GetOrphans() {
		// Otherwise the table may turn out to be the application's, or exists on the other shards.
		if OrphanDatabase(orphan) == database && orphan.GetStarted() && orphan.GetShard() == "" {
			tables = append(tables, orphan.GetDrop()...)
		}
	}
	mayMove := strings.Contains(text, `"moving"`)
	if len(tables) == 0 && !mayMove {
		return text, nil
	}
	doc, err := vschema.Parse(text)
	if err != nil {
		return "", fmt.Errorf("parse the archived vschema of %s: %w", database, err)
	}
	before := doc.Encode()
	// No workflow would remove these, and a restore never ends within a switch.
	doc.Moving = nil
	maps.DeleteFunc(doc.Tables, func(name string, _ vschema.TableDoc) bool { return slices.Contains(tables, name) })
	used := map[string]bool{}
	for _, t := range doc.Tables {
		for _, c := range t.ColumnVindexes {
			used[c.Name] = true
		}
	}
	for name, v := range doc.Vindexes {
		switch {
		case !slices.Contains(tables, v.Owner):
		case used[name]:
			v.Owner = ""
			doc.Vindexes[name] = v
		default:
			delete(doc.Vindexes, name)
		}
	}
	if after := doc.Encode(); after != before {
		return after, nil
	}
	return text, nil
}

// SettleGlobal returns Global for a restore of some keyspaces, without the routing rules that would
// lead to something that is not restored. removed names these rules.
func (t *Topology) SettleGlobal(keyspaces []string) (records []archive.Record, removed []string, _ error) {
	rules, err := vschema.ParseRules(t.Rules)
	if err != nil {
		return nil, nil, fmt.Errorf("parse the archived routing rules: %w", err)
	}
	rules.Rules = slices.DeleteFunc(rules.Rules, func(r vschema.Rule) bool {
		obsolete := t.needsOtherKeyspace(r, keyspaces) ||
			slices.ContainsFunc(t.Movements, func(m *reshardv1.Movement) bool { return endsWithWorkflow(r, m) })
		if obsolete {
			removed = append(removed, cmp.Or(r.FromTable, r.FromDatabase))
		}
		return obsolete
	})
	records = slices.Clone(t.Global)
	for i, r := range records {
		if len(removed) > 0 && topo.Classify(r.Key) == topo.ClassRoutingRules {
			if records[i].Value, err = proto.Marshal(&topov1.RoutingRules{Json: new(rules.Encode())}); err != nil {
				return nil, nil, err
			}
		}
	}
	return records, removed, nil
}

// needsOtherKeyspace reports whether a rule names a keyspace that existed but is not restored.
func (t *Topology) needsOtherKeyspace(r vschema.Rule, restored []string) bool {
	from, _, _ := strings.Cut(r.FromDatabase, "@")
	named := []string{from, r.ToDatabase}
	for _, table := range append([]string{r.FromTable}, r.ToTables...) {
		if keyspace, _, qualified := strings.Cut(table, "."); qualified {
			named = append(named, keyspace)
		}
	}
	return slices.ContainsFunc(named, func(database string) bool {
		keyspace := database
		if d := t.Databases[database]; d != nil {
			keyspace = d.Keyspace
		}
		return t.Keyspaces[keyspace] != nil && !slices.Contains(restored, keyspace)
	})
}

// endsWithWorkflow reports whether a rule belongs to a movetables workflow and is not restored.
func endsWithWorkflow(r vschema.Rule, m *reshardv1.Movement) bool {
	if move.KindOf(m) != move.KindTables || hasEnded(m) {
		return false
	}
	from, _, forOneType := strings.Cut(r.FromTable, "@")
	for _, end := range []*reshardv1.MovementEnd{m.GetSources()[0], m.GetTargets()[0]} {
		from = strings.TrimPrefix(from, move.DatabaseOf(end)+".")
	}
	moved := slices.Contains(copiedTables(m), from) ||
		slices.ContainsFunc(m.GetObjects(), func(o *reshardv1.MovedObject) bool {
			prefix := map[string]string{
				stored.View: vschema.ViewPrefix, stored.Function: vschema.FunctionPrefix,
				stored.Procedure: vschema.ProcedurePrefix, stored.Sequence: vschema.ViewPrefix,
			}[o.GetKind()]
			return prefix != "" && from == prefix+stored.IDOf(o).Name
		})
	// Rules for one tablet type send reads to the copy. The others lead to the serving side, and
	// after a switch the applications need them to find it under its old name.
	return moved && (forOneType || m.GetGeneration() <= 1)
}
