//! Prepares a parsed expression for evaluation: checks its names, replaces its arithmetic, and inserts the calls that
//! charge its budget.
//!
//! The work of an operator or function is linear in the size of its arguments. So it is enough to charge for each value
//! that is read from a variable or returned by a function, and for the body of a loop once per element.

use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, ListExpr, LiteralValue, SourceInfo, operators,
};

use super::budget::{BYTES_PER_STEP, bytes_of};
use super::functions::{
    ARITHMETIC_FUNCTIONS, CHARGE_FUNCTION, CHARGE_TEXT_FUNCTION, CHECK_DURATION_FUNCTION, ENVIRONMENT,
    RENAMED_FUNCTIONS, compile_regex, has_overload, is_function,
};
use super::{CompileError, Expression, MAX_DEPTH, UsedVariables, VariableScope};

/// The variable in which a macro such as `map` collects its result.
const LOOP_ACCUMULATOR: &str = "@result";
const COMPARISON_OPERATORS: [&str; 6] = [
    operators::EQUALS,
    operators::NOT_EQUALS,
    operators::LESS,
    operators::LESS_EQUALS,
    operators::GREATER,
    operators::GREATER_EQUALS,
];

pub(super) fn check_and_rewrite(
    mut tree: IdedExpr,
    source_info: &SourceInfo,
    scope: VariableScope,
) -> Result<Expression, CompileError> {
    let mut rewriter = Rewriter {
        source_info,
        scope,
        loop_variables: Vec::new(),
        variables: UsedVariables::new(),
        steps: 0,
        depth: 0,
    };
    rewriter.visit_operand(&mut tree)?;
    let Rewriter { mut variables, steps, .. } = rewriter;
    for fields in variables.values_mut().flatten() {
        fields.sort_unstable();
        fields.dedup();
    }
    Ok(Expression { tree, variables, base_steps: steps })
}

struct Rewriter<'a> {
    source_info: &'a SourceInfo,
    scope: VariableScope,
    /// The variables of the loops around the current node.
    loop_variables: Vec<String>,
    /// The variables of the scope that were used so far.
    variables: UsedVariables,
    /// The steps of the nodes that were visited so far.
    steps: usize,
    depth: u16,
}

impl Rewriter<'_> {
    /// Visits a node whose whole value is used.
    fn visit_operand(&mut self, node: &mut IdedExpr) -> Result<(), CompileError> {
        self.visit(node)?;
        let is_read = match &node.expr {
            Expr::Ident(_) => !is_accumulator(node),
            Expr::Select(_) => true,
            Expr::Call(call) => call.func_name == operators::INDEX,
            _ => false,
        };
        if is_read {
            wrap_in_call(node, CHARGE_FUNCTION, None);
        }
        Ok(())
    }

    fn visit(&mut self, node: &mut IdedExpr) -> Result<(), CompileError> {
        self.steps += 1;
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(self.error_at(node.id, format!("it is nested more than {MAX_DEPTH} levels deep")));
        }
        match &mut node.expr {
            Expr::Literal(literal) => {
                self.steps += bytes_of(&*literal.to_val()).map_or(0, <[u8]>::len) / BYTES_PER_STEP
            }
            Expr::Ident(name) => self.check_variable(node.id, name, None)?,
            Expr::Select(select) => match &select.operand.expr {
                Expr::Ident(name) => self.check_variable(select.operand.id, name, Some(&select.field))?,
                _ => self.visit(&mut select.operand)?,
            },
            Expr::List(list) => list.elements.iter_mut().try_for_each(|element| self.visit_operand(element))?,
            Expr::Map(map) => {
                for entry in &mut map.entries {
                    if let EntryExpr::MapEntry(entry) = &mut entry.expr {
                        self.visit_operand(&mut entry.key)?;
                        self.visit_operand(&mut entry.value)?;
                    }
                }
            }
            // These copy the field that they select.
            Expr::Call(call) if [operators::OPT_SELECT, operators::OPT_INDEX].contains(&&*call.func_name) => {
                self.visit_operator(call)?;
                wrap_in_call(node, CHARGE_FUNCTION, None);
            }
            Expr::Call(call) if is_operator(&call.func_name) => self.visit_operator(call)?,
            Expr::Call(call) => {
                self.visit_function(node.id, call)?;
                wrap_in_call(node, CHARGE_FUNCTION, None);
            }
            Expr::Comprehension(comprehension) if comprehension.accu_var == LOOP_ACCUMULATOR => {
                self.visit_loop(comprehension)?
            }
            // These macros put source into parts of the node that `visit_loop` neither checks nor charges.
            Expr::Comprehension(_) => {
                return Err(self.error_at(node.id, "optMap, optFlatMap and sortBy are not supported".into()));
            }
            Expr::Struct(_) | Expr::Unspecified => {
                return Err(self.error_at(node.id, r#"write an object as {"name": value}"#.into()));
            }
        }
        self.depth -= 1;
        Ok(())
    }

    /// Checks that a variable exists, and records that it is used, as a whole or for one `field`.
    fn check_variable(&mut self, id: u64, name: &String, field: Option<&String>) -> Result<(), CompileError> {
        // Without a call of `type`, a name such as `type` or `list` is a field that lacks its `payload.`.
        let is_type = self.source_info.source.contains("type(") && ENVIRONMENT.types().find_type(name).is_some();
        if is_type || self.loop_variables.contains(name) {
            return Ok(());
        }
        let names = self.scope.names();
        let unknown = || self.error_at(id, format!("unknown variable {name}; this sink has {}", names.join(", ")));
        let variable = names.iter().find(|known| *known == name).ok_or_else(unknown)?;
        match (self.variables.entry(variable).or_insert(Some(Vec::new())), field) {
            (Some(fields), Some(field)) => fields.push(field.clone()),
            (fields, _) => *fields = None,
        }
        Ok(())
    }

    fn visit_operator(&mut self, call: &mut CallExpr) -> Result<(), CompileError> {
        if let (operators::INDEX | operators::OPT_INDEX | operators::OPT_SELECT, [container, index]) =
            (&*call.func_name, &mut call.args[..])
        {
            self.visit(container)?;
            return self.visit_operand(index);
        }
        // Comparing with a literal reads no more than the literal's size, which is charged already.
        if COMPARISON_OPERATORS.contains(&&*call.func_name)
            && self.loop_variables.is_empty()
            && call.args.iter().any(|argument| matches!(argument.expr, Expr::Literal(_)))
        {
            return call.args.iter_mut().try_for_each(|argument| self.visit(argument));
        }
        // The library appends to a loop's result in place only if it finds its own operator there.
        if let Some((_, function)) = ARITHMETIC_FUNCTIONS.iter().find(|(operator, _)| *operator == call.func_name)
            && !call.args.iter().any(is_accumulator)
        {
            call.func_name = (*function).to_owned();
        }
        call.args.iter_mut().try_for_each(|argument| self.visit_operand(argument))
    }

    fn visit_function(&mut self, id: u64, call: &mut CallExpr) -> Result<(), CompileError> {
        // The parser takes `hex.encode(x)` for a method of the variable `hex`.
        if let Some(IdedExpr { expr: Expr::Ident(namespace), .. }) = call.target.as_deref() {
            let qualified = format!("{namespace}.{}", call.func_name);
            if is_function(&qualified) {
                call.func_name = qualified;
                call.target = None;
            }
        }
        let name = call.func_name.clone();
        rename_function(call);
        if !is_function(&call.func_name) {
            return Err(self.error_at(id, format!("unknown function {name}")));
        }
        if !has_overload(&call.func_name, call.target.is_some(), call.args.len()) {
            let kind = if call.target.is_some() { "method" } else { "function" };
            return Err(self.error_at(id, format!("no {kind} {name} takes this number of arguments")));
        }
        if call.func_name == "matches"
            && let Some(IdedExpr { id, expr: Expr::Literal(LiteralValue::String(pattern)) }) = call.args.last()
        {
            compile_regex(pattern.inner()).map_err(|error| self.error_at(*id, error.to_string()))?;
        }
        let mut arguments = call.target.as_deref_mut().into_iter().chain(&mut call.args);
        if call.func_name == "size"
            && let Some(argument) = arguments.next()
        {
            self.visit(argument)?;
            wrap_in_call(argument, CHARGE_TEXT_FUNCTION, None);
        }
        arguments.try_for_each(|argument| self.visit_operand(argument))?;
        if let ("duration", [argument]) = (&*name, &mut call.args[..]) {
            wrap_in_call(argument, CHECK_DURATION_FUNCTION, None);
        }
        Ok(())
    }

    fn visit_loop(&mut self, comprehension: &mut ComprehensionExpr) -> Result<(), CompileError> {
        self.visit(&mut comprehension.iter_range)?;
        let outer_variables = self.loop_variables.len();
        let outer_steps = self.steps;
        self.loop_variables.extend([comprehension.iter_var.clone(), comprehension.accu_var.clone()]);
        // The other parts come from the macro, and have nothing of the source.
        self.visit(&mut comprehension.loop_step)?;
        self.loop_variables.truncate(outer_variables);
        wrap_in_call(&mut comprehension.iter_range, CHARGE_FUNCTION, Some(self.steps - outer_steps));
        Ok(())
    }

    fn error_at(&self, id: u64, reason: String) -> CompileError {
        let offset = self.source_info.offset_for(id).map_or(0, |(start, _)| start as usize);
        CompileError::at(&self.source_info.source, offset, reason)
    }
}

fn rename_function(call: &mut CallExpr) {
    let Some((_, name)) = RENAMED_FUNCTIONS.iter().find(|(written, _)| *written == call.func_name) else { return };
    call.func_name = (*name).to_owned();
    // The library's minimum and maximum are no methods, and take more than two numbers only as a list.
    if name.starts_with("math.") {
        call.args.extend(call.target.take().map(|receiver| *receiver));
        if call.args.len() > 2 {
            call.args = vec![IdedExpr { id: 0, expr: Expr::List(ListExpr::new(std::mem::take(&mut call.args))) }];
        }
    }
}

/// Returns whether the parser has generated this name of a function, such as `_+_` or `@in`.
fn is_operator(name: &str) -> bool {
    !name.starts_with("math.")
        && name.contains(|character: char| !character.is_ascii_alphanumeric() && !"_.".contains(character))
}

fn is_accumulator(node: &IdedExpr) -> bool {
    matches!(&node.expr, Expr::Ident(name) if name == LOOP_ACCUMULATOR)
}

fn wrap_in_call(node: &mut IdedExpr, function: &str, steps_per_element: Option<usize>) {
    let literal = |steps| IdedExpr { id: 0, expr: Expr::Literal(LiteralValue::Int((steps as i64).into())) };
    let args = std::iter::once(std::mem::take(node)).chain(steps_per_element.map(literal)).collect();
    node.expr = Expr::Call(CallExpr { func_name: function.to_owned(), target: None, args });
}
