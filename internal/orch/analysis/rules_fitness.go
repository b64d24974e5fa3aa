package analysis

import (
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

// fitnessRules returns the rules for problems that matter at a change of primary.
func fitnessRules() []rule {
	return []rule{
		{
			code: TabletUnfit, scope: TabletScope,
			description: "the tablet's data may differ from the rest of the shard, so it is not promoted " +
				"without --force",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				f := t.Status.Fitness
				return fact.And(s.responding(t), fact.Or(
					fact.EqualTo(use(s, t.Alias, "fitness.settings", f.Settings), "").Not(),
					fact.EqualTo(use(s, t.Alias, "fitness.divergence", f.Divergence), "").Not()))
			},
			cause: func(t *evidence.Tablet) string {
				return evidence.DivergenceReason(t.Status.Fitness.Settings.OrElse(""),
					t.Status.Fitness.Divergence.OrElse(""))
			},
			advice: "remove the cause, then replace the data with \"pelorus tablet clone\", or show that it matches " +
				"with \"pelorus verify\"",
		},
		{
			code: ReplicaDelayed, scope: TabletScope,
			description: "the replica has a configured delay, so it is not promoted without --force",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.typeIn(t, topov1.TabletType_TABLET_TYPE_REPLICA), s.responding(t),
					s.configured(t), s.delayed(t))
			},
			cause: func(t *evidence.Tablet) string {
				return "SOURCE_DELAY is " + t.Status.Replication.Delay.OrElse(0).String()
			},
			advice: "set SOURCE_DELAY to 0, or make the tablet rdonly or spare with \"pelorus tablet set-type\"",
		},
		{
			code: ReplayFailing, scope: TabletScope,
			description: "a cross-shard transaction is committed on other shards, and cannot be replayed on this one",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.responding(t),
					fact.EqualTo(use(s, t.Alias, "redo.failing", t.Status.Redo.Failing), 0).Not())
			},
			cause:  func(t *evidence.Tablet) string { return t.Status.Redo.LastError.OrElse("") },
			advice: "follow docs/runbooks/unresolved-transaction.md at once",
		},
		{
			code: EventsFailing, scope: TabletScope, description: "the agent cannot start or stop scheduled events",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.responding(t),
					fact.EqualTo(use(s, t.Alias, "events_error", t.Status.EventsError), "").Not())
			},
			cause:  func(t *evidence.Tablet) string { return t.Status.EventsError.OrElse("") },
			advice: "the agent retries every second; see docs/guides/reparents.md",
		},
	}
}

// withholdsAcks reports whether the agent of t has disabled semi-sync ACKs because t is unfit for
// promotion.
func (s *analyzer) withholdsAcks(t *evidence.Tablet) fact.Truth {
	return fact.Holds(use(s, t.Alias, "fitness.acks_withheld", t.Status.Fitness.AcksWithheld))
}
