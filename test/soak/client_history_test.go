package soak

import (
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/test/harness/history"
)

// History looks for lost updates, stale reads and fractured snapshots.
func (clients) History(s *soak) client {
	recorder := history.StartWith(s.t, history.Options{Interval: time.Second, Trigger: true}, s.gateways...)
	return client{
		progress: func(s *soak) {
			oldWrites, oldSnapshots := recorder.Counts()
			s.WaitFor("the history to grow", func() error {
				if writes, snapshots := recorder.Counts(); writes == oldWrites || snapshots == oldSnapshots {
					return fmt.Errorf("%d new writes and %d new snapshots", writes-oldWrites, snapshots-oldSnapshots)
				}
				return nil
			})
		},
		pause: recorder.Pause,
		check: func(s *soak) {
			var found map[history.Anomaly][]string
			s.WaitFor("the history to be read", func() (err error) {
				found, err = recorder.CheckPaused(s.t.Context())
				return err
			})
			var violations []error
			for anomaly, list := range found {
				for _, text := range list {
					violations = append(violations, fmt.Errorf("%s: %s", anomaly, text))
				}
			}
			s.report("history", violations)
		},
	}
}
