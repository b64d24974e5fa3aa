package rewind

import (
	"errors"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
)

// result is the outcome of a rewind, as shown in logs and metrics.
type result string

const (
	rewound     result = "rewound"
	committed   result = "committed"   // InnoDB had committed a transaction
	unsupported result = "unsupported" // a transaction or a server setting rules out a rewind
	unreadable  result = "unreadable"  // the binlog is encrypted or corrupt
	unproven    result = "unproven"    // a crash recovery failed or was interrupted
	noPrimary   result = "no_primary"  // the new primary's transactions are unknown
	failed      result = "error"
)

// refusalError explains why a server cannot be rewound.
type refusalError struct {
	result result
	detail string
}

func (e *refusalError) Error() string { return e.detail }

func refuse(r result, format string, args ...any) error {
	return &refusalError{result: r, detail: fmt.Sprintf(format, args...)}
}

func newResultCounter(registry prometheus.Registerer) *prometheus.CounterVec {
	counter := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "pelorus_tablet_rewinds_total", Help: "Attempts to rewind a former primary, by result.",
	}, []string{"result"})
	registry.MustRegister(counter)
	// Create every series at zero, so that the first result shows as an increase.
	for _, r := range []result{rewound, committed, unsupported, unreadable, unproven, noPrimary, failed} {
		counter.WithLabelValues(string(r))
	}
	return counter
}

// Rewound logs and counts a successful rewind. It is safe for concurrent use.
func (r *Rewinder) Rewound(gtids string) {
	r.results.WithLabelValues(string(rewound)).Inc()
	r.cfg.Log.Info("server_rewound", "gtids", gtids)
}

// Abandon logs and counts a rewind that is skipped because the primary's position is unknown.
func (r *Rewinder) Abandon(cause error) { r.fallBack(refuse(noPrimary, "%v", cause)) }

func (r *Rewinder) fallBack(cause error) {
	outcome := failed
	if refusal, ok := errors.AsType[*refusalError](cause); ok {
		outcome = refusal.result
	}
	r.results.WithLabelValues(string(outcome)).Inc()
	r.cfg.Log.Warn("server_not_rewound", "result", outcome, "reason", cause.Error(),
		"next", "the orchestrator clones the server if it has errant transactions")
}
