package spec

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"
)

const day = 24 * time.Hour

// Duration is a period as the user wrote it: a number of days such as "14d", or the form of
// time.ParseDuration.
type Duration string

// Parse returns the period, which is never negative.
func (d Duration) Parse() (time.Duration, error) {
	if number, isDays := strings.CutSuffix(string(d), "d"); isDays {
		if days, err := strconv.ParseUint(number, 10, 16); err == nil {
			return time.Duration(days) * day, nil
		}
	}
	period, err := time.ParseDuration(string(d))
	if err != nil || period < 0 {
		return 0, errors.New("must be a period such as 30m, 12h or 14d")
	}
	return period, nil
}

// Or returns the period, or fallback if it is omitted or invalid.
func (d Duration) Or(fallback time.Duration) time.Duration {
	period, err := d.Parse()
	if err != nil {
		return fallback
	}
	return period
}

// Window is a recurring period in UTC, such as "02:00-04:00" or "Sat,Sun 23:00-01:00". The days are
// those on which it opens.
type Window string

// Contains reports whether the window is open at t. An invalid window never is.
func (w Window) Contains(t time.Time) bool { return w.Remaining(t) > 0 }

// Remaining returns how long the window stays open after t. It is zero outside the window.
func (w Window) Remaining(t time.Time) time.Duration {
	days, start, length, err := w.parse()
	if err != nil {
		return 0
	}
	lastOpening := t.UTC().Add(-start).Truncate(day).Add(start)
	opensThatDay := len(days) == 0 || slices.Contains(days, lastOpening.Weekday())
	if !opensThatDay {
		return 0
	}
	return max(0, length-t.Sub(lastOpening))
}

func (w Window) parse() (days []time.Weekday, start, length time.Duration, err error) {
	invalid := errors.New(`must be a period in UTC such as "02:00-04:00" or "Sat,Sun 23:00-01:00"`)
	fields := strings.Fields(strings.ReplaceAll(strings.ToLower(string(w)), ",", " "))
	if len(fields) == 0 {
		return nil, 0, 0, invalid
	}
	for _, name := range fields[:len(fields)-1] {
		i := slices.Index([]string{"sun", "mon", "tue", "wed", "thu", "fri", "sat"}, name)
		if i < 0 {
			return nil, 0, 0, invalid
		}
		days = append(days, time.Weekday(i))
	}
	first, last, _ := strings.Cut(fields[len(fields)-1], "-")
	opens, opensErr := time.Parse("15:04", first)
	closes, closesErr := time.Parse("15:04", last)
	if opensErr != nil || closesErr != nil || opens.Equal(closes) {
		return nil, 0, 0, invalid
	}
	start = time.Duration(opens.Hour())*time.Hour + time.Duration(opens.Minute())*time.Minute
	return days, start, (closes.Sub(opens) + day) % day, nil
}
