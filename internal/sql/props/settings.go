package props

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Settings are the system variables that a statement sets for its own duration, with MariaDB's SET
// STATEMENT or with MySQL's hints SET_VAR and MAX_EXECUTION_TIME.
type Settings struct {
	Variables []Setting // without the time limit
	// TimeLimit replaces the session's if HasTimeLimit is set. 0 means none.
	TimeLimit    time.Duration
	HasTimeLimit bool
}

// Setting is one assignment.
type Setting struct {
	Name  string // in lower case
	Value string // as SQL; "" is DEFAULT
}

// Empty reports whether the statement sets nothing.
func (s Settings) Empty() bool { return len(s.Variables) == 0 && !s.HasTimeLimit }

// AffectRouting reports whether the shard of a key, or the gateway's share of a write, can depend
// on the settings.
func (s Settings) AffectRouting() bool {
	return slices.ContainsFunc(s.Variables, func(v Setting) bool {
		return slices.Contains([]string{
			"time_zone", "sql_mode", "foreign_key_checks", "auto_increment_increment", "auto_increment_offset",
		}, v.Name)
	})
}

// hintable lists the variables that SET_VAR accepts for a query or a write of rows. A server
// ignores the hint for any other, with a warning.
const hintable = `auto_increment_increment auto_increment_offset big_tables bulk_insert_buffer_size
	cte_max_recursion_depth div_precision_increment eq_range_index_dive_limit foreign_key_checks group_concat_max_len
	insert_id join_buffer_size lock_wait_timeout max_error_count max_execution_time max_heap_table_size max_join_size
	max_length_for_sort_data max_points_in_geometry max_seeks_for_key max_sort_length optimizer_prune_level
	optimizer_search_depth optimizer_switch range_alloc_block_size range_optimizer_max_mem_size read_buffer_size
	read_rnd_buffer_size set_operations_buffer_size sort_buffer_size sql_auto_is_null sql_big_selects
	sql_buffer_result sql_mode sql_safe_updates sql_select_limit time_zone timestamp tmp_table_size unique_checks
	updatable_views_with_limit windowing_use_high_precision`

// TimeLimitVariable returns the name of the variable that limits the duration of a statement.
func TimeLimitVariable(mariaDB bool) string {
	if mariaDB {
		return "max_statement_time"
	}
	return "max_execution_time"
}

// ParseTimeLimit converts a value of TimeLimitVariable. ok is false unless it is a number.
func ParseTimeLimit(value string, mariaDB bool) (limit time.Duration, ok bool) {
	if value == "" || strings.Trim(value, "0123456789.-eE") != "" {
		return 0, false
	}
	n, err := strconv.ParseFloat(value, 64)
	if err != nil {
		return 0, false
	}
	unit := time.Millisecond
	if mariaDB {
		unit = time.Second
	}
	const longest = 365 * 24 * time.Hour // MariaDB's maximum
	return time.Duration(min(max(n, 0)*float64(unit), float64(longest))), true
}

// Body returns the statement that SET STATEMENT runs, or stmt itself if it has no such prefix.
func Body(stmt parse.Statement) parse.Statement {
	if set, ok := stmt.(*parse.SetStmt); ok && set.Body != nil {
		return Body(set.Body)
	}
	return stmt
}

// IsRowStatement reports whether stmt is a query, INSERT, REPLACE, UPDATE or DELETE.
func IsRowStatement(stmt parse.Statement) bool {
	switch stmt.(type) {
	case parse.Query, *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt:
		return true
	}
	return false
}

// SettingsOf returns the settings of stmt, which was parsed from src.
func SettingsOf(stmt parse.Statement, src []byte, mode parse.Mode) Settings {
	var s Settings
	if mode.MariaDB {
		s.Variables = prefixSettings(stmt, src)
	} else if IsRowStatement(stmt) { // hints in the definition of a view or routine do not apply now
		s.Variables = hintSettings(src, mode)
	}
	name := TimeLimitVariable(mode.MariaDB)
	i := slices.IndexFunc(s.Variables, func(v Setting) bool { return v.Name == name })
	// The gateway does not interrupt DDL, so only the servers can limit its steps. A value that is
	// not a number also stays among the variables, for a server to judge.
	if _, isDDL := Body(stmt).(*parse.DDLStmt); i >= 0 && !isDDL {
		s.TimeLimit, s.HasTimeLimit = ParseTimeLimit(s.Variables[i].Value, mode.MariaDB)
		if s.HasTimeLimit {
			s.Variables = slices.Delete(s.Variables, i, i+1)
		}
	}
	// MAX_EXECUTION_TIME(0) does not lift the session's limit, unlike SET_VAR.
	if limit := hintedTimeLimit(stmt, src, mode); limit > 0 {
		s.TimeLimit, s.HasTimeLimit = limit, true
	}
	return s
}

// prefixSettings returns the assignments of SET STATEMENT. The last one for a variable counts.
func prefixSettings(stmt parse.Statement, src []byte) (list []Setting) {
	for set, ok := stmt.(*parse.SetStmt); ok && set.Body != nil; set, ok = set.Body.(*parse.SetStmt) {
		for _, item := range set.Items {
			v := Setting{Name: strings.ToLower(item.Var.Name)}
			if _, isDefault := item.Value.(*parse.Default); item.Value != nil && !isDefault {
				v.Value = string(item.Value.Range().Text(src))
			}
			list = slices.DeleteFunc(list, func(earlier Setting) bool { return earlier.Name == v.Name })
			list = append(list, v)
		}
	}
	return list
}

// hintSettings returns the assignments of SET_VAR, which apply to the whole statement from any of
// its query blocks. The first one for a variable counts.
func hintSettings(src []byte, mode parse.Mode) (list []Setting) {
	for _, c := range parse.HintComments(src, mode) {
		for _, h := range c.Hints {
			isAssignment := len(h.Args) == 3 && h.Args[1].Word == "="
			if h.Name != "SET_VAR" || !isAssignment {
				continue
			}
			v := Setting{Name: strings.ToLower(h.Args[0].Name), Value: hintValue(h.Args[2], src)}
			isRepeated := slices.ContainsFunc(list, func(earlier Setting) bool { return earlier.Name == v.Name })
			if slices.Contains(strings.Fields(hintable), v.Name) && !isRepeated {
				list = append(list, v)
			}
		}
	}
	return list
}

// hintValue writes the value of SET_VAR as SET needs it.
func hintValue(x parse.Lexeme, src []byte) string {
	if x.Kind == parse.LexNumber {
		return string(x.Text(src))
	}
	// Only a hint accepts a size such as 16M.
	if last := len(x.Word) - 1; last > 0 {
		power := strings.IndexByte("KMG", x.Word[last]) + 1
		if n, err := strconv.ParseUint(x.Word[:last], 10, 32); err == nil && power > 0 {
			return strconv.FormatUint(n<<(10*power), 10)
		}
	}
	// In a hint, a word is a string too.
	return "'" + strings.ReplaceAll(x.Name+x.Value, "'", "''") + "'"
}

// hintedTimeLimit returns the argument of MAX_EXECUTION_TIME, or 0. A server accepts the hint only
// in the first query block of a statement that is a query.
func hintedTimeLimit(stmt parse.Statement, src []byte, mode parse.Mode) time.Duration {
	switch q := stmt.(type) {
	case *parse.SetOpStmt:
		return hintedTimeLimit(q.Left, src, mode)
	case *parse.ParenQuery:
		return hintedTimeLimit(q.Query, src, mode)
	case *parse.SelectStmt:
		c, _ := parse.HintCommentOf(q, src, mode)
		for _, h := range c.Hints {
			if h.Name == "MAX_EXECUTION_TIME" && len(h.Args) == 1 {
				limit, _ := ParseTimeLimit(string(h.Args[0].Text(src)), false)
				return limit
			}
		}
	}
	return 0
}
