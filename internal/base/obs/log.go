// Package obs provides observability: structured logs, named events, metrics and their HTTP
// endpoints.
//
// It has no global state. Each role creates its own logger and registry and supplies its own health
// check.
package obs

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
)

// LogConfig configures log output.
type LogConfig struct {
	// Format is "text" or "json".
	Format string
	// Level is "debug", "info", "warn" or "error".
	Level string
}

// DefaultLogConfig returns the text format at level info.
func DefaultLogConfig() LogConfig { return LogConfig{Format: "text", Level: "info"} }

// Validate returns an error if the configuration is invalid.
func (c LogConfig) Validate() error {
	if c.Format != "text" && c.Format != "json" {
		return fmt.Errorf("invalid log format %q: must be text or json", c.Format)
	}
	_, err := c.level()
	return err
}

func (c LogConfig) level() (slog.Level, error) {
	switch strings.ToLower(c.Level) {
	case "debug":
		return slog.LevelDebug, nil
	case "info":
		return slog.LevelInfo, nil
	case "warn":
		return slog.LevelWarn, nil
	case "error":
		return slog.LevelError, nil
	}
	return 0, fmt.Errorf("invalid log level %q: must be debug, info, warn or error", c.Level)
}

// NewLogger creates a logger that writes to w and adds attrs, such as the role, to every line.
func NewLogger(w io.Writer, c LogConfig, attrs ...slog.Attr) (*slog.Logger, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	level, err := c.level()
	if err != nil {
		return nil, err
	}
	opts := &slog.HandlerOptions{Level: level, ReplaceAttr: stripSealed}
	var h slog.Handler = slog.NewTextHandler(w, opts)
	if c.Format == "json" {
		h = slog.NewJSONHandler(w, opts)
	}
	return slog.New(h.WithAttrs(attrs)), nil
}

// stripSealed hides the sealed row values that an error from another process may contain. A
// reader of the log cannot open them.
func stripSealed(_ []string, a slog.Attr) slog.Attr {
	switch a.Value.Kind() {
	case slog.KindString:
		a.Value = slog.StringValue(rowdata.Strip(a.Value.String()))
	case slog.KindAny:
		if err, ok := a.Value.Any().(error); ok {
			a.Value = slog.StringValue(rowdata.Strip(fmt.Sprint(err)))
		}
	}
	return a
}

// EventName is the snake_case name of an event that operators search logs for, such as
// "primary_promoted". Each package declares its names as constants.
type EventName string

// EventKey is the attribute that distinguishes events from ordinary log lines.
const EventKey = "event"

// Event logs an event at level info. The name is both the message and the EventKey attribute.
func Event(ctx context.Context, log *slog.Logger, name EventName, attrs ...slog.Attr) {
	event(ctx, log, slog.LevelInfo, name, attrs)
}

// Warn logs an event that needs an operator's attention.
func Warn(ctx context.Context, log *slog.Logger, name EventName, attrs ...slog.Attr) {
	event(ctx, log, slog.LevelWarn, name, attrs)
}

func event(ctx context.Context, log *slog.Logger, level slog.Level, name EventName, attrs []slog.Attr) {
	if !log.Enabled(ctx, level) {
		return
	}
	all := make([]slog.Attr, 0, len(attrs)+1)
	all = append(all, slog.String(EventKey, string(name)))
	log.LogAttrs(ctx, level, string(name), append(all, attrs...)...)
}

// Err returns the log attribute for an error. Its value is empty for nil.
func Err(err error) slog.Attr {
	if err == nil {
		return slog.String("error", "")
	}
	return slog.String("error", err.Error())
}
