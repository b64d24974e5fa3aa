package upgrade

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/presence"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// keptFields returns a status with the fields that agents report even while they omit the others.
// Four identify the agent. The other two say that its server is up: every rule about a replica or
// a primary's settings begins with that, and would otherwise never get to the omitted fields.
func keptFields() *tabletv1.FullStatus {
	return &tabletv1.FullStatus{
		Alias: new(""), Keyspace: new(""), Shard: new(""), AgentVersion: new(""),
		Server: &tabletv1.ServerStatus{Running: new(true), Responding: new(true)},
	}
}

func hasField(s *tabletv1.FullStatus, p presence.Path) bool {
	without := proto.CloneOf(s)
	presence.Hide(without, p)
	return !proto.Equal(s, without)
}

// reports returns what the first control node has last received from each of the agents.
func (fx *fixture) reports(aliases []string) (statuses []*tabletv1.FullStatus, _ error) {
	s, err := fx.tryShard()
	if err != nil {
		return nil, err
	}
	for _, t := range s.GetTablets() {
		if status := t.GetStatus(); slices.Contains(aliases, status.GetAlias()) {
			statuses = append(statuses, status)
		}
	}
	if len(statuses) != len(aliases) {
		return nil, fmt.Errorf("only %d of the agents %v have reported", len(statuses), aliases)
	}
	return statuses, nil
}

// reportedFields returns the fields that any of the agents reports, except for keptFields. It lists
// no field of a message that it lists as a whole.
func (fx *fixture) reportedFields(aliases ...string) ([]presence.Path, error) {
	statuses, err := fx.reports(aliases)
	if err != nil {
		return nil, err
	}
	var fields []presence.Path
	for _, p := range presence.Paths(new(tabletv1.FullStatus)) {
		isReported := slices.ContainsFunc(statuses, func(s *tabletv1.FullStatus) bool { return hasField(s, p) })
		isCovered := slices.ContainsFunc(fields, func(outer presence.Path) bool {
			return len(outer) < len(p) && slices.Equal(outer, p[:len(outer)])
		})
		if isReported && !isCovered && !hasField(keptFields(), p) {
			fields = append(fields, p)
		}
	}
	return fields, nil
}

// omittableFields returns what the agents report, except for keptFields. All must be old. The list
// then has every field of the last release that the orchestrator reads in a healthy shard, and a
// field that this tree has added is missing from their reports anyway.
func (fx *fixture) omittableFields() (fields []presence.Path) {
	fx.t.Helper()
	fx.WaitFor("the reports of all agents", func() (err error) {
		fields, err = fx.reportedFields(fx.tablets...)
		return err
	})
	if len(fields) == 0 {
		fx.t.Fatal("the agents report no field that they could omit")
	}
	return fields
}

// serverField returns the field that has the last two of keptFields.
func serverField() presence.Path {
	return presence.Path{keptFields().ProtoReflect().Descriptor().Fields().ByName("server").Number()}
}

// restartWithout restarts agents with the last release, so that they omit some status fields until
// their next restart.
func (fx *fixture) restartWithout(fields []presence.Path, aliases ...string) {
	fx.t.Helper()
	numbers := make([]string, len(fields))
	for i, p := range fields {
		numbers[i] = p.String()
	}
	fx.t.Logf("the agents of %v omit the fields %v", aliases, numbers)
	fx.Env = []string{"PELORUS_TABLET_HIDE_STATUS_FIELDS=" + strings.Join(numbers, ",")}
	defer func() { fx.Env = nil }()
	for _, alias := range aliases {
		fx.restartWith(fx.process("tablet-"+alias), older)
	}
}

// awaitReportsWithout waits until the first control node has reports from the agents, and none of
// them has any of the fields.
func (fx *fixture) awaitReportsWithout(fields []presence.Path, aliases ...string) {
	fx.t.Helper()
	fx.WaitFor("reports without the hidden fields", func() error {
		statuses, err := fx.reports(aliases)
		for _, s := range statuses {
			if i := slices.IndexFunc(fields, func(p presence.Path) bool { return hasField(s, p) }); i >= 0 {
				return fmt.Errorf("%s still reports field %v", s.GetAlias(), fields[i])
			}
		}
		return err
	})
}
