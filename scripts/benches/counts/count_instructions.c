/* A Valgrind tool that counts the machine instructions of a process, in `executed`.

   Callgrind counts them too, but it is slower, and a running process has to be interrupted for
   its count. The meter reads `executed` from /proc/PID/mem instead. */
#include "pub_tool_basics.h"
#include "pub_tool_tooliface.h"

ULong executed;

/* Append the statements for `executed += amount` to a block. */
static void append_increment(IRSB *block, ULong amount) {
  IRExpr *address = mkIRExpr_HWord((HWord)&executed);
  IRTemp before = newIRTemp(block->tyenv, Ity_I64);
  IRTemp after = newIRTemp(block->tyenv, Ity_I64);
  IRExpr *sum = IRExpr_Binop(Iop_Add64, IRExpr_RdTmp(before), IRExpr_Const(IRConst_U64(amount)));
  addStmtToIRSB(block, IRStmt_WrTmp(before, IRExpr_Load(Iend_LE, Ity_I64, address)));
  addStmtToIRSB(block, IRStmt_WrTmp(after, sum));
  addStmtToIRSB(block, IRStmt_Store(Iend_LE, address, IRExpr_RdTmp(after)));
}

/* A block has one entry and several exits. Each instruction is counted before the next exit. */
static IRSB *instrument(VgCallbackClosure *closure, IRSB *original, const VexGuestLayout *layout,
                        const VexGuestExtents *extents, const VexArchInfo *host,
                        IRType guest_word, IRType host_word) {
  IRSB *block = deepCopyIRSBExceptStmts(original);
  ULong uncounted = 0;
  for (Int index = 0; index < original->stmts_used; index++) {
    IRStmt *statement = original->stmts[index];
    if (statement->tag == Ist_IMark) {
      uncounted++;
    } else if (statement->tag == Ist_Exit && uncounted > 0) {
      append_increment(block, uncounted);
      uncounted = 0;
    }
    addStmtToIRSB(block, statement);
  }
  append_increment(block, uncounted);
  return block;
}

static void after_options(void) {}

static void at_exit(Int exit_code) {}

static void before_options(void) {
  VG_(details_name)("instructions");
  VG_(details_description)("the counter of scripts/bench counts");
  VG_(details_copyright_author)("The authors of Wherry");
  VG_(details_bug_reports_to)("the authors of Wherry");
  VG_(basic_tool_funcs)(after_options, instrument, at_exit);
}

VG_DETERMINE_INTERFACE_VERSION(before_options)
