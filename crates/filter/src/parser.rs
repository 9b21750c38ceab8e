//! A recursive descent parser for the grammar of RocketMQ's `SelectorParser.jj`, one function per rule.

use std::collections::BTreeMap;

use crate::expression::{CompareOp, Expression, Node, NodeId, SearchMode, search_order};
use crate::token::{Lexer, Token};
use crate::value::Number;
use crate::{SyntaxError, java_number};

/// The maximum length of a filter, which bounds the cost of matching each message. RocketMQ has no limit.
pub const TEXT_BYTES_MAX: usize = 64 * 1024;

/// How deep parentheses, signs, `NOT` and comparisons of comparisons may be nested. Long chains of `AND` and `OR` do not
/// count. RocketMQ accepts what its stack can hold.
pub const DEPTH_MAX: usize = 200;

/// The maximum height of the syntax tree: one level of parentheses can hold several stacked operators.
const HEIGHT_MAX: usize = 2 * DEPTH_MAX;

pub(crate) fn parse(text: &str) -> Result<Expression, SyntaxError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(SyntaxError::TooLong { bytes: text.len() });
    }
    let mut lexer = Lexer::new(text);
    let (at, token) = lexer.next()?;
    let mut parser = Parser {
        lexer,
        at,
        token,
        nesting: 0,
        nodes: Vec::new(),
        heights: Vec::new(),
        slots: BTreeMap::new(),
    };
    let whole = parser.or()?;
    // Trailing text is ignored, as in RocketMQ; only its first token was lexed.
    let root = parser.condition(whole)?;
    let mut names: Vec<(Box<str>, usize)> =
        parser.slots.into_iter().map(|(name, slot)| (name.into(), slot)).collect();
    names.sort_unstable_by(|(left, _), (right, _)| search_order(left, right));
    Ok(Expression { nodes: parser.nodes, root, names })
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    /// Where `token` begins.
    at: usize,
    /// The lookahead token.
    token: Token<'a>,
    /// The current recursion depth.
    nesting: usize,
    nodes: Vec<Node>,
    /// The height of each node, which is how deep its evaluation recurses.
    heights: Vec<usize>,
    /// Each property's slot in a message's values.
    slots: BTreeMap<&'a str, usize>,
}

impl<'a> Parser<'a> {
    fn or(&mut self) -> Result<NodeId, SyntaxError> {
        let first = self.and()?;
        self.chain(first, Token::Or, Self::and, Node::Or)
    }

    fn and(&mut self) -> Result<NodeId, SyntaxError> {
        let first = self.equality()?;
        self.chain(first, Token::And, Self::equality, Node::And)
    }

    /// The rest of a chain of conditions that are joined by one operator.
    fn chain(
        &mut self,
        first: NodeId,
        operator: Token<'static>,
        part: fn(&mut Self) -> Result<NodeId, SyntaxError>,
        joined: fn(Vec<NodeId>) -> Node,
    ) -> Result<NodeId, SyntaxError> {
        if self.token != operator {
            return Ok(first);
        }
        let mut parts = vec![self.condition(first)?];
        while self.token == operator {
            self.advance()?;
            let next = part(self)?;
            parts.push(self.condition(next)?);
        }
        let height = parts.iter().map(|part| self.heights[*part]).max().unwrap_or_default();
        self.add(joined(parts), height)
    }

    fn equality(&mut self) -> Result<NodeId, SyntaxError> {
        let mut left = self.comparison()?;
        loop {
            let is_negated = match self.token {
                Token::Equal | Token::NotEqual => {
                    let is_negated = self.token == Token::NotEqual;
                    self.advance()?;
                    let right = self.comparison()?;
                    self.check_equality(left, right)?;
                    left = self.add_binary(Node::Equal(left, right), left, right)?;
                    is_negated
                }
                Token::Is => {
                    self.advance()?;
                    let is_negated = self.eat(Token::Not)?;
                    self.expect(Token::Null, "NULL")?;
                    let null = self.add(Node::Constant(None), 0)?;
                    left = self.add_binary(Node::Equal(left, null), left, null)?;
                    is_negated
                }
                _ => return Ok(left),
            };
            if is_negated {
                left = self.add_unary(Node::Not(left), left)?;
            }
        }
    }

    fn comparison(&mut self) -> Result<NodeId, SyntaxError> {
        let mut left = self.unary()?;
        loop {
            left = match self.token {
                Token::Greater => self.ordered(left, CompareOp::Greater)?,
                Token::GreaterOrEqual => self.ordered(left, CompareOp::GreaterOrEqual)?,
                Token::Less => self.ordered(left, CompareOp::Less)?,
                Token::LessOrEqual => self.ordered(left, CompareOp::LessOrEqual)?,
                Token::Not => {
                    self.advance()?;
                    self.named_comparison(left, true)?
                }
                Token::Between | Token::In | Token::Contains | Token::StartsWith | Token::EndsWith => {
                    self.named_comparison(left, false)?
                }
                _ => return Ok(left),
            };
        }
    }

    /// The keyword comparisons, which also have a `NOT` form.
    fn named_comparison(&mut self, left: NodeId, is_negated: bool) -> Result<NodeId, SyntaxError> {
        let mode = match self.token {
            Token::Between => return self.between(left, is_negated),
            Token::In => return self.in_list(left, is_negated),
            Token::Contains => SearchMode::Anywhere,
            Token::StartsWith => SearchMode::Start,
            Token::EndsWith => SearchMode::End,
            _ => return Err(self.expected("BETWEEN, IN, CONTAINS, STARTSWITH or ENDSWITH")),
        };
        self.advance()?;
        let text = self.text()?;
        self.add_unary(Node::Search { value: left, mode, text, is_negated }, left)
    }

    fn ordered(&mut self, left: NodeId, order: CompareOp) -> Result<NodeId, SyntaxError> {
        self.advance()?;
        let right = self.unary()?;
        self.check_ordered(left)?;
        self.check_ordered(right)?;
        self.add_binary(Node::Ordered(left, order, right), left, right)
    }

    fn between(&mut self, value: NodeId, is_negated: bool) -> Result<NodeId, SyntaxError> {
        self.advance()?;
        let low = self.unary()?;
        self.expect(Token::And, "AND")?;
        let high = self.unary()?;
        for part in [value, low, high] {
            self.check_ordered(part)?;
        }
        if let (Node::Number(low), Node::Number(high)) = (&self.nodes[low], &self.nodes[high])
            && !is_negated
            && low.compare(*high).is_gt()
        {
            return Err(SyntaxError::BoundsReversed { at: self.at });
        }
        let height = self.heights[value].max(self.heights[low]).max(self.heights[high]);
        let node = if is_negated {
            Node::NotBetween { value, low, high }
        } else {
            Node::Between { value, low, high }
        };
        self.add(node, height)
    }

    fn in_list(&mut self, property: NodeId, is_negated: bool) -> Result<NodeId, SyntaxError> {
        self.advance()?;
        self.expect(Token::LeftParen, "(")?;
        let mut texts = vec![self.text()?];
        while self.eat(Token::Comma)? {
            texts.push(self.text()?);
        }
        self.expect(Token::RightParen, ")")?;
        if !matches!(self.nodes[property], Node::Property(_)) {
            return Err(SyntaxError::NotAProperty { at: self.at });
        }
        texts.sort_unstable_by(|left, right| search_order(left, right));
        self.add_unary(Node::In { property, texts, is_negated }, property)
    }

    fn unary(&mut self) -> Result<NodeId, SyntaxError> {
        self.nesting += 1;
        if self.nesting > DEPTH_MAX {
            return Err(SyntaxError::TooDeep { at: self.at });
        }
        let node = match self.token {
            Token::Plus => {
                self.advance()?;
                self.unary()?
            }
            Token::Minus => {
                self.advance()?;
                let inner = self.unary()?;
                self.add_unary(Node::Negated(inner), inner)?
            }
            Token::Not => {
                self.advance()?;
                let inner = self.unary()?;
                let inner = self.condition(inner)?;
                self.add_unary(Node::Not(inner), inner)?
            }
            Token::LeftParen => {
                self.advance()?;
                let inner = self.or()?;
                self.expect(Token::RightParen, ")")?;
                inner
            }
            _ => self.operand()?,
        };
        self.nesting -= 1;
        Ok(node)
    }

    /// A literal or a property.
    fn operand(&mut self) -> Result<NodeId, SyntaxError> {
        let out_of_range = || SyntaxError::NumberOutOfRange { at: self.at };
        let node = match self.token {
            Token::Identifier(name) => {
                let next = self.slots.len();
                Node::Property(*self.slots.entry(name).or_insert(next))
            }
            Token::Text(_) => {
                let text = self.text()?;
                return self.add(Node::Text(text), 0);
            }
            Token::Integer(digits) => {
                let value = java_number::parse_i64(digits).ok_or_else(out_of_range)?;
                Node::Number(i32::try_from(value).map_or(Number::Long(value), Number::Int))
            }
            Token::Decimal(digits) => {
                let value = java_number::parse_f64(digits).ok_or_else(out_of_range)?;
                // RocketMQ compares with Java's `Double.MIN_VALUE`, the smallest number above zero: `0.0` is refused.
                if value == 0.0 || value.is_infinite() {
                    return Err(out_of_range());
                }
                Node::Number(Number::Double(value))
            }
            Token::True => Node::Constant(Some(true)),
            Token::False => Node::Constant(Some(false)),
            Token::Null => Node::Constant(None),
            _ => return Err(self.expected("a property, a string, a number or a condition")),
        };
        self.advance()?;
        self.add(node, 0)
    }

    fn text(&mut self) -> Result<Box<str>, SyntaxError> {
        let Token::Text(text) = self.token else { return Err(self.expected("a string in single quotes")) };
        self.advance()?;
        Ok(text.replace("''", "'").into())
    }

    /// Converts a node to a condition. A property is wrapped in `IsTrue`; a string or a number is an error.
    fn condition(&mut self, id: NodeId) -> Result<NodeId, SyntaxError> {
        match self.nodes[id] {
            Node::Property(_) => self.add_unary(Node::IsTrue(id), id),
            Node::Text(_) | Node::Number(_) | Node::Negated(_) => {
                Err(SyntaxError::NotACondition { at: self.at })
            }
            _ => Ok(id),
        }
    }

    /// `=` rejects a NULL literal, and TRUE or FALSE on the left of a string or number.
    fn check_equality(&self, left: NodeId, right: NodeId) -> Result<(), SyntaxError> {
        match (&self.nodes[left], &self.nodes[right]) {
            (Node::Constant(None), _)
            | (_, Node::Constant(None))
            | (Node::Constant(_), Node::Text(_) | Node::Number(_)) => {
                Err(SyntaxError::NotComparable { at: self.at })
            }
            _ => Ok(()),
        }
    }

    /// Only numbers and properties can be ordered.
    fn check_ordered(&self, id: NodeId) -> Result<(), SyntaxError> {
        match self.nodes[id] {
            Node::Property(_) | Node::Number(_) | Node::Negated(_) => Ok(()),
            _ => Err(SyntaxError::NotComparable { at: self.at }),
        }
    }

    fn add_unary(&mut self, node: Node, child: NodeId) -> Result<NodeId, SyntaxError> {
        self.add(node, self.heights[child])
    }

    fn add_binary(&mut self, node: Node, left: NodeId, right: NodeId) -> Result<NodeId, SyntaxError> {
        self.add(node, self.heights[left].max(self.heights[right]))
    }

    /// Adds a node whose tallest child has this height.
    fn add(&mut self, node: Node, child_height: usize) -> Result<NodeId, SyntaxError> {
        if child_height >= HEIGHT_MAX {
            return Err(SyntaxError::TooDeep { at: self.at });
        }
        self.nodes.push(node);
        self.heights.push(child_height + 1);
        Ok(self.nodes.len() - 1)
    }

    fn advance(&mut self) -> Result<(), SyntaxError> {
        (self.at, self.token) = self.lexer.next()?;
        Ok(())
    }

    fn eat(&mut self, token: Token<'static>) -> Result<bool, SyntaxError> {
        let is_next = self.token == token;
        if is_next {
            self.advance()?;
        }
        Ok(is_next)
    }

    fn expect(&mut self, token: Token<'static>, expected: &'static str) -> Result<(), SyntaxError> {
        if self.eat(token)? { Ok(()) } else { Err(self.expected(expected)) }
    }

    fn expected(&self, expected: &'static str) -> SyntaxError {
        SyntaxError::Expected { at: self.at, expected }
    }
}
